"""Tells whether this node can encrypt and decrypt right now, and how the other nodes are doing."""

from dataclasses import dataclass
from enum import Enum, auto

from qkms_node.audit.call_log import CallLog
from qkms_node.consensus.model.replica import Replica
from qkms_node.errors import QkmsError
from qkms_node.service.cluster.roster import MemberView, Roster
from qkms_node.service.ledger.freshness import RETRY_AFTER_S, Freshness
from qkms_node.service.ledger.store import LedgerStore
from qkms_node.service.restore.gate import RestoreGate
from qkms_node.service.root_store.roots import RootStore
from qkms_node.service.sites.reports import Reports


class Status(Enum):
    """The status of a node. DEGRADED: it still serves keys, but has no quorum or loses audit records."""

    ACTIVE = auto()
    DEGRADED = auto()
    UNAVAILABLE = auto()


@dataclass(frozen=True)
class Fleet:
    """The nodes that serve keys, as this one sees them. It never waits."""

    node_id: str
    roster: Roster
    reports: Reports
    replica: Replica
    store: LedgerStore
    roots: RootStore
    freshness: Freshness
    calls: CallLog
    gate: RestoreGate

    def require_serving(self) -> None:
        """Raises the retryable QkmsError with which this node would refuse to use a key."""
        self.gate.require_open()
        self.calls.require()
        with self.store.view() as state:
            root = state.roots.get(state.active_epoch)
        if root is None:
            raise QkmsError("ROOT_NOT_READY", "the cluster has no root yet; see `qkms status`", RETRY_AFTER_S)
        self.roots.root(root)
        if not self.freshness.within(self.freshness.bound_s):
            problem = f"node {self.node_id} has had no quorum for over {self.freshness.bound_s:g} s"
            raise QkmsError("TOO_STALE", f"{problem}; ask another node", RETRY_AFTER_S)

    def list_statuses(self) -> dict[str, Status]:
        """Returns the nodes by id, this one first, without witnesses. Raises like `require_serving`."""
        self.require_serving()
        status = self.replica.status()
        voters = status.configuration.voters
        reached = {self.node_id, *status.connected}.intersection(voters)
        serving = Status.ACTIVE if status.leader_id and 2 * len(reached) > len(voters) else Status.DEGRADED
        statuses = {self.node_id: Status.DEGRADED if self.calls.failure else serving}
        for member in self.roster.list_local():
            if not member.witness and member.node_id != self.node_id:
                statuses[member.node_id] = serving if self._has_root(member) else Status.UNAVAILABLE
        return statuses

    def _has_root(self, peer: MemberView) -> bool:
        """The ledger only knows that a peer has once confirmed the root. Nodes before 0.2.0 send no report."""
        if not peer.connected or peer.silent or not peer.holds_root:
            return False
        report = self.reports.of(peer.node_id)
        with self.store.view() as state:
            return report is None or (not report.sealed and state.active_epoch in report.epochs)
