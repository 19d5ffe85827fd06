"""The command that starts a history. A restore starts one too."""

from typing import Annotated

from msgspec import UNSET, UnsetType

from qkms_node.ledger.command import Mutation
from qkms_node.ledger.facts import Facts, Restore, Room, Safeguard
from qkms_node.ledger.history.records import HistoryCause
from qkms_node.ledger.since import Since


class StartHistory(Mutation, frozen=True, tag="start_history"):
    """Starts a history, after the operator of `node_id` has given up log entries.

    Attributes:
        now_ms: The time by that node's clock.
        doubtful: The key id and number of each version whose number the lost history may have given to other
            material. The module `doubtful` explains this.
        base: The revision and time of the last change before the loss. It is set if the cluster has made more
            changes between the loss and this command.
    """

    node_id: str
    cause: Annotated[HistoryCause, Since(14, when=lambda cause: cause is HistoryCause.HISTORY_KEPT)]
    now_ms: int
    doubtful: Annotated[tuple[tuple[str, int], ...] | UnsetType, Since(12)] = UNSET
    base: Annotated[tuple[int, int] | UnsetType, Since(13)] = UNSET

    FACTS = Facts(since=8, room=Room.REQUEST, restore=Restore.IGNORED, safeguard=Safeguard.NONE, detail=())
