"""The command that records a backup, and the one that lets a cluster tell its backup files from a clone's."""

from qkms_node.ledger.command import ClientCommand, Command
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


class MarkBranch(Command, frozen=True, tag="mark_branch"):
    """Adds a random mark to the ledger. A clone that was copied earlier lacks the mark (`qkms.branches`).

    Attributes:
        is_fork: Whether the node adds the mark because it has found another branch, and not because it started.
        since_ms: When the node started, or found that branch. The mark records the first change since then.
    """

    mark_id: bytes
    is_fork: bool
    since_ms: int

    FACTS = Facts(since=14, room=Room.NONE, restore=Restore.IGNORED, safeguard=Safeguard.NONE, detail=())
