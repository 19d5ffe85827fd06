"""The record of a backup."""

from qkms_node.ledger.records import Record


class BackupRecord(Record, frozen=True):
    """The newest backup that was encrypted to one recovery key, or to any passphrase.

    The record has the history that the backup belongs to, its time and its hash.
    """

    history: int
    create_ms: int
    sha256: bytes
