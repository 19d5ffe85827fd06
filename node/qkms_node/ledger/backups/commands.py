"""The command that records a backup."""

from qkms_node.ledger.command import ClientCommand


class ReportBackup(ClientCommand, frozen=True, tag="report_backup"):
    """Reports a backup that a node has stored, or sent to a caller. `recovery_set` is empty for a passphrase."""

    node_id: str
    recovery_set: str
    history: int
    create_ms: int
    sha256: bytes
