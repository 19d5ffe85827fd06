"""The command that records a backup."""

from qkms_node.ledger.command import ClientCommand
from qkms_node.ledger.facts import Facts, Restore, Room, Safeguard


class ReportBackup(ClientCommand, frozen=True, tag="report_backup"):
    """Reports a backup that a node has stored, or sent to a caller. `recovery_set` is empty for a passphrase."""

    node_id: str
    recovery_set: str
    history: int
    create_ms: int
    sha256: bytes

    def _select_detail(self) -> dict[str, object]:
        return {"recovery_set": self.recovery_set, "sha256": self.sha256.hex()}

    FACTS = Facts(since=8, room=Room.NONE, restore=Restore.LISTED, safeguard=Safeguard.NONE, detail=_select_detail)
