"""Decides whether this node serves keys. Every health check asks here, so that they cannot disagree.

`qkms status` applies the same conditions to what a node reports (`qkms_client.verdict.members`).
"""

from dataclasses import dataclass

from qkms_node.audit.call_log import CallLog
from qkms_node.consensus.model.replica import Replica
from qkms_node.errors import QkmsError, detach
from qkms_node.service.cluster.members import Members
from qkms_node.service.disasters.supersession import Supersession
from qkms_node.service.ledger.freshness import RETRY_AFTER_S, Freshness
from qkms_node.service.ledger.store import LedgerStore
from qkms_node.service.restore.gate import RestoreGate
from qkms_node.service.root_store.roots import RootStore

MAX_LAG_S = 5.0
"""A node that follows a leader this closely meets any staleness bound, even 0, with a read barrier."""


@dataclass
class Serving:
    """The conditions for using a key with the default `max_staleness`. It never waits."""

    node_id: str
    members: Members
    replica: Replica
    store: LedgerStore
    roots: RootStore
    freshness: Freshness
    calls: CallLog
    gate: RestoreGate
    supersession: Supersession
    is_stopping: bool = False
    has_expired_certificate: bool = False

    def require(self) -> None:
        """Raises the retryable QkmsError with which this node would refuse to use a key.

        TOO_STALE means that nothing else is wrong, so keys with a longer `max_staleness` may still work.
        """
        self._require_running()
        self.gate.require_open()
        with self.store.view() as state:
            root = state.roots.get(state.active_epoch)
            is_witness = self.members.is_witness(state)
        if is_witness:
            raise QkmsError("ROOT_NOT_READY", f"node {self.node_id} is a witness; ask another node", RETRY_AFTER_S)
        if root is None:
            raise QkmsError("ROOT_NOT_READY", "the cluster has no root yet; see `qkms status`", RETRY_AFTER_S)
        self.roots.root(root)
        if not self.is_fresh():
            problem = f"node {self.node_id} has had no quorum for over {self.freshness.bound_s:g} s"
            raise QkmsError("TOO_STALE", f"{problem}; ask another node", RETRY_AFTER_S)

    def find_refusal(self) -> QkmsError | None:
        """Returns what `require` raises."""
        try:
            self.require()
        except QkmsError as error:
            return detach(error)
        return None

    def serves_keys(self) -> bool:
        """Whether `require` succeeds."""
        return self.find_refusal() is None

    def is_ready(self) -> bool:
        """Whether this node does its job: it serves keys, or it is a witness that keeps up."""
        with self.store.view() as state:
            is_witness = self.members.is_witness(state)
        try:
            self._require_running()
        except QkmsError:
            return False
        return self.is_fresh() if is_witness else self.serves_keys()

    def is_fresh(self) -> bool:
        """Whether the ledger is within the default staleness bound, or a call can bring it there."""
        has_leader = self.replica.status().leader_id is not None
        return self.freshness.within(max(self.freshness.bound_s, MAX_LAG_S if has_leader else 0))

    def _require_running(self) -> None:
        if self.is_stopping:
            raise QkmsError("SHUTTING_DOWN", f"node {self.node_id} is stopping; ask another node", RETRY_AFTER_S)
        if self.has_expired_certificate:  # open connections still work, but nobody can make a new one
            problem = f"the certificate of node {self.node_id} has expired, and was not renewed"
            raise QkmsError("CA_UNAVAILABLE", f"{problem}; ask another node", RETRY_AFTER_S)
        self.supersession.require_current()
        self.calls.require()
