"""The command that starts a history. A restore starts one too."""

from qkms_node.ledger.command import Mutation
from qkms_node.ledger.history.records import HistoryCause


class StartHistory(Mutation, frozen=True, tag="start_history"):
    """Starts a history: the operator of `node_id` has given up log entries. `now_ms`: that node's clock."""

    node_id: str
    cause: HistoryCause
    now_ms: int
