"""The record of a backup."""

from qkms_node.ledger.records import Record


class BackupRecord(Record, frozen=True):
    """The newest backup to one key: the history that it belongs to, its time and its hash."""

    history: int
    create_ms: int
    sha256: bytes
