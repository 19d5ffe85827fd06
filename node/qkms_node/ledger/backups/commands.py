"""The commands that record a backup, and that tell its files from those of a clone."""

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
    """Adds a random mark, which a clone of this ledger will lack (`qkms.branches`).

    The mark dates the changes from `since_ms` on, which is when its node started.
    """

    mark_id: bytes
    is_fork: bool
    since_ms: int

    FACTS = Facts(since=14, room=Room.NONE, restore=Restore.IGNORED, safeguard=Safeguard.NONE, detail=())
