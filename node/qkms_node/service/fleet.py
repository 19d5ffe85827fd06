"""Tells how this node and the others are doing, for the health check of XKS."""

from dataclasses import dataclass
from enum import Enum, auto

from qkms_node.audit.call_log import CallLog
from qkms_node.consensus.model.replica import Replica
from qkms_node.service.cluster.roster import MemberView, Roster
from qkms_node.service.ledger.store import LedgerStore
from qkms_node.service.serving import Serving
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
    calls: CallLog
    serving: Serving

    def list_statuses(self) -> dict[str, Status]:
        """Returns the nodes by id, this one first, without witnesses. Raises like `Serving.require`."""
        self.serving.require()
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
        """Whether a peer responds, is unsealed, and holds the active root.

        The ledger only knows that the peer once confirmed the root, so the peer's report must agree. Until it has
        sent one, the ledger decides.
        """
        if not peer.connected or self.reports.may_hang(peer.node_id) or not peer.holds_root:
            return False
        report = self.reports.of(peer.node_id)
        with self.store.view() as state:
            return report is None or (not report.sealed and state.active_epoch in report.epochs)
