"""The command that starts a history. A restore starts one too."""

from typing import Annotated

from msgspec import UNSET, UnsetType

from qkms_node.ledger.command import Mutation
from qkms_node.ledger.facts import Facts, Restore, Room, Safeguard
from qkms_node.ledger.history.records import HistoryCause
from qkms_node.ledger.since import Since


class StartHistory(Mutation, frozen=True, tag="start_history"):
    """Starts a history: the operator of `node_id` has given up log entries. `now_ms`: that node's clock.

    `doubtful`: key ids with the numbers of versions that the lost history may have made too (see `doubtful`).
    `base`: the revision and time of the last change before the loss, if the cluster has gone on since.
    """

    node_id: str
    cause: Annotated[HistoryCause, Since(14, when=lambda cause: cause is HistoryCause.HISTORY_KEPT)]
    now_ms: int
    doubtful: Annotated[tuple[tuple[str, int], ...] | UnsetType, Since(12)] = UNSET
    base: Annotated[tuple[int, int] | UnsetType, Since(13)] = UNSET

    FACTS = Facts(since=8, room=Room.REQUEST, restore=Restore.IGNORED, safeguard=Safeguard.NONE, detail=())
