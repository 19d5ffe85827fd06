"""Use cases of ClusterService and QkdService: status of this node and its links."""

import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from importlib.metadata import version

from qkms_node.access.guard import Guard
from qkms_node.access.rule_warnings import RuleWarnings
from qkms_node.config.node import Config
from qkms_node.consensus.model.replica import Replica, ReplicaStatus
from qkms_node.consensus.raft.clocks import AGREE_MS
from qkms_node.errors import QkmsError
from qkms_node.ledger.commands import Outcome, Request, RequestRoot
from qkms_node.ledger.members.cluster_version import cluster_version
from qkms_node.ledger.roots.records import EpochState, RootRecord
from qkms_node.ledger.roots.recovery import present_set
from qkms_node.ledger.state import State
from qkms_node.service.capacity import Capacity
from qkms_node.service.cluster.certificates import Certificates
from qkms_node.service.cluster.maintenance import Upkeep
from qkms_node.service.cluster.versions import ClusterVersions
from qkms_node.service.ledger_store import LedgerStore
from qkms_node.service.members import Members
from qkms_node.service.proposer import Proposer
from qkms_node.service.qkd.links import LastStatus, Links
from qkms_node.service.qkd.monitoring.alarms import Alarm
from qkms_node.service.qkd.monitoring.link_view import LinkView
from qkms_node.service.qkd.monitoring.sample import LinkSample
from qkms_node.service.root_store.roots import RootStore

# The leader usually answers within a tenth of a second. Well below the time a client allows for one attempt.
DECISION_S = 1.5


@dataclass(frozen=True)
class EpochUse:
    """Usage of an epoch."""

    root: RootRecord
    version_count: int
    session_count: int
    sae_key_count: int
    recoverable: bool


@dataclass(frozen=True)
class NodeView:
    """Status of one node as it sees itself. `digest` is SHA-256 of the ledger at `applied_index`."""

    replica: ReplicaStatus
    applied_index: int
    revision: int
    digest: bytes
    root: RootRecord | None
    open_epochs: list[int]
    seeding: str
    key_count: int
    version: str
    cluster_version: int
    start_s: float
    epoch_uses: list[EpochUse]
    recovery_set: str
    warnings: tuple[str, ...]
    certificate_expire_ms: int
    enrol_address: str
    signs: bool
    audit: str = ""


class Cluster:
    """Reports status and links, and requests new root epochs."""

    def __init__(
        self,
        config: Config,
        guard: Guard,
        replica: Replica,
        store: LedgerStore,
        roots: RootStore,
        links: Links,
        proposer: Proposer,
        upkeep: Upkeep,
        members: Members,
        certificates: Certificates,
        capacity: Capacity,
        versions: ClusterVersions,
        audit_failure: Callable[[], str] = str,
        more_warnings: Callable[[], Iterable[str]] = tuple,
    ) -> None:
        self.config = config
        self._guard = guard
        self._replica = replica
        self._store = store
        self._roots = roots
        self._links = links
        self._proposer = proposer
        self._upkeep = upkeep
        self._members = members
        self._certificates = certificates
        self._capacity = capacity
        self._versions = versions
        self._audit_failure = audit_failure
        self._more_warnings = more_warnings
        self._rule_warnings = RuleWarnings(config.access.rules, config.access.admin, store.view)
        self._start_s = time.time()

    def status(self, principal: str) -> NodeView:
        """Returns this node's status; needs no quorum."""
        self._guard.require(principal, "cluster.status")
        applied_index, revision, digest = self._store.digest()
        with self._store.view() as state:
            # Before the first epoch is active, show the last attempt.
            root = state.roots.get(state.active_epoch) or state.roots.get(state.last_epoch)
            key_count = len(state.keys)
            recovery_set = present_set(state)
            ledger_ms, common_version = state.time_ms, cluster_version(state)
        status = self._replica.status()
        return NodeView(
            replica=status,
            applied_index=applied_index,
            revision=revision,
            digest=digest,
            root=root,
            open_epochs=self._roots.open_epochs(),
            seeding=self._upkeep.waiting,
            key_count=key_count,
            version=version("qkms"),
            cluster_version=common_version,
            start_s=self._start_s,
            epoch_uses=self._epoch_uses(),
            recovery_set=recovery_set,
            warnings=(
                *self._certificates.warnings,
                *_of_clocks(status.clock_problem, ledger_ms),
                *_of_votes(status),
                *filter(None, [status.disk_problem]),
                *self._capacity.warnings,
                *self._versions.warnings(),
                *self._upkeep.warnings,
                *self._rule_warnings.collect(),
                *self._more_warnings(),
            ),
            certificate_expire_ms=self._certificates.expire_ms,
            enrol_address=_enrol_address(self.config),
            signs=self.config.ca is not None,
            audit=self._audit_failure(),
        )

    def _epoch_uses(self) -> list[EpochUse]:
        with self._store.view() as state:
            present = present_set(state)
            by_version, by_session = state.versions.counts["epoch"], state.sessions.counts["epoch"]
            by_sae_key = state.sae_keys.counts["epoch"]
            return [
                EpochUse(
                    r,
                    by_version[r.epoch],
                    by_session[r.epoch],
                    by_sae_key[r.epoch],
                    bool(present) and r.recovery_set == present,
                )
                for _, r in sorted(state.roots.items())
                if r.state in (EpochState.ACTIVE, EpochState.RETIRED)
            ]

    async def rotate_root(self, request: Request, expected_epoch: int) -> Outcome:
        """Requests a new root epoch to replace `expected_epoch`.

        Raises QkmsError EPOCH_CONFLICT, or STORE_EXHAUSTED if the policy is to refuse when QKD keys run out.
        """
        self._guard.require(request.principal, "root.rotate")
        outcome = await self._proposer.effect(RequestRoot(request, expected_epoch))
        if self.config.root.on_exhaustion == "refuse":
            await self._answered(expected_epoch, outcome.revision)
        return outcome

    async def _answered(self, epoch: int, revision: int) -> None:
        """Waits briefly for the leader's decision on a request. Raises QkmsError STORE_EXHAUSTED."""

        def decided(state: State) -> bool:
            moved = state.active_epoch != epoch or state.staged_epoch or epoch in state.root_refusals
            return state.revision >= revision and bool(moved)

        if not await self._store.wait_for(decided, DECISION_S):
            return
        with self._store.view() as state:
            refusal = state.root_refusals.get(epoch)
        if refusal is not None:
            raise QkmsError(
                "STORE_EXHAUSTED",
                f"root epoch {epoch} was not replaced because QKD keys ran out: {refusal.reason}; "
                "when keys are in store (qkms links), retry with a new request_id",
                epoch=epoch,
            )

    def links(self, principal: str) -> dict[str, LastStatus | None]:
        """Returns the last status of this node's links, by peer node id."""
        self._guard.require(principal, "links.list")
        return {peer: self._links.last_statuses.get(peer) for peer in sorted(self._links.peers)}

    def link_alarms(self, principal: str, *, history: bool) -> list[Alarm]:
        """Raised alarms of this node's links, most severe first; or all stored changes, oldest first."""
        self._guard.require(principal, "links.list")
        return self._links.monitor.steps if history else self._links.monitor.raised

    def link_samples(self, principal: str, peer: str) -> list[LinkSample]:
        """Returns the samples of the link to `peer`, oldest first. Raises QkmsError LINK_NOT_FOUND."""
        self._guard.require(principal, "links.list")
        if peer not in self._links.peers:
            raise QkmsError("LINK_NOT_FOUND", f"{self.config.node.id} has no QKD link to {peer}", peer=peer)
        return list(self.link_view(peer).samples())

    def link_view(self, peer: str) -> LinkView:
        """Returns the monitor's view of the link to `peer`, for the serving KME."""
        return self._links.view(peer)

    def sae_ids(self) -> tuple[str, dict[str, str]]:
        """Returns this node's SAE id, and those of its peers by node id."""
        with self._store.view() as state:
            peers = self._members.peers(state)
            return self._members.sae_id(state), {n: m.sae_id for n, m in peers.items()}

    def link_problem(self, peer: str) -> str:
        """Returns why a link is not usable now; empty if it is."""
        return self._links.problem(peer)


def _of_clocks(problem: str, ledger_ms: int) -> list[str]:
    """Warnings about the clocks of this node and of the ledger."""
    ahead_s = ledger_ms // 1000 - int(time.time())
    late = (
        f"the ledger's time is {ahead_s} s ahead of this node's clock; scheduled changes wait until it catches up"
    )
    return [*filter(None, [problem]), *([late] if ahead_s > AGREE_MS // 1000 and not problem else [])]


def _of_votes(status: ReplicaStatus) -> list[str]:
    """Warns if this voter does not vote."""
    if status.may_vote or not status.configuration.voters:
        return []
    return ["its disk is new or was reset to an earlier image; it votes once it has caught up with a leader"]


def _enrol_address(config: Config) -> str:
    enrol = config.enrol
    return "" if enrol is None else enrol.address or enrol.listen
