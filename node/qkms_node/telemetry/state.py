"""Gauges that are read when scraped: consensus, the ledger's contents, caches, and the work queue.

Runs on the endpoint's thread. The ledger maintains the counts itself, so a scrape reads no records, however large
the ledger is.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, InfoMetricFamily, Metric
from prometheus_client.registry import Collector

from qkms_node.consensus.model.replica import Replica, Role
from qkms_node.keys.grade import Grade
from qkms_node.ledger.keys.records import VersionState
from qkms_node.ledger.roots.records import RootRecord
from qkms_node.ledger.state import State

Samples = Iterable[Metric]
View = Callable[[], AbstractContextManager[State]]


def gauge(name: str, what: str, value: float) -> GaugeMetricFamily:
    """Returns a gauge without labels."""
    return GaugeMetricFamily(name, what, value=value)


@dataclass(frozen=True)
class CacheUse:
    """Statistics of the cache of unwrapped key versions: hits, misses, and the number of entries."""

    hits: int
    misses: int
    size: int


class CacheState(Collector):
    """Collects the statistics of the cache of unwrapped key versions."""

    def __init__(self, read: Callable[[], CacheUse]) -> None:
        self._read = read

    def collect(self) -> Iterator[Metric]:
        """Yields the metrics of one scrape."""
        seen = self._read()
        uses = CounterMetricFamily(
            "qkms_version_cache_uses", "Uses of key versions, by outcome.", labels=("outcome",)
        )
        uses.add_metric(("hit",), seen.hits)
        uses.add_metric(("miss",), seen.misses)
        yield uses
        yield gauge("qkms_version_cache_size", "Unwrapped key versions in memory.", seen.size)


@dataclass(frozen=True)
class Use:
    """Number of records that count against a limit of the ledger, and the limit."""

    what: str
    used: int
    limit: int


class CapacityState(Collector):
    """Collects the use of the ledger's limits."""

    def __init__(self, read: Callable[[], Iterable[Use]]) -> None:
        self._read = read

    def collect(self) -> Iterator[Metric]:
        """Yields the metrics of one scrape."""
        used = GaugeMetricFamily("qkms_ledger_used", "Records in the ledger, by limit.", labels=("limit",))
        limit = GaugeMetricFamily(
            "qkms_ledger_limit", "Number of records at which further ones are refused.", labels=("limit",)
        )
        for use in self._read():
            used.add_metric((use.what,), use.used)
            limit.add_metric((use.what,), use.limit)
        yield used
        yield limit


class RotationState(Collector):
    """Collects the number of keys whose automatic rotation does not advance."""

    def __init__(self, count_overdue: Callable[[], int]) -> None:
        self._count_overdue = count_overdue

    def collect(self) -> Iterator[Metric]:
        """Yields the metrics of one scrape."""
        what = "Enabled keys whose rotation has waited for over 10 minutes; 0 except on the leader."
        yield gauge("qkms_rotations_overdue", what, self._count_overdue())


class RootPolicyState(Collector):
    """Collects whether the active root epoch meets the root policy in effect."""

    def __init__(self, policy: Callable[[], str], is_below: Callable[[], bool]) -> None:
        self._policy = policy
        self._is_below = is_below

    def collect(self) -> Iterator[Metric]:
        """Yields the metrics of one scrape."""
        what = "1 while the active root epoch has no QKD although the root policy requires or prefers it."
        below = GaugeMetricFamily("qkms_root_below_policy", what, labels=("policy",))
        below.add_metric((self._policy(),), float(self._is_below()))
        yield below


class NodeState(Collector):
    """Collects the node's current state."""

    def __init__(
        self, node_id: str, version: str, replica: Replica, view: View, seal_mode: str, sealed: Callable[[], bool]
    ) -> None:
        self._identity = {"node": node_id, "version": version}
        self._seal_mode = seal_mode
        self._sealed = sealed
        self._replica = replica
        self._view = view

    def collect(self) -> Iterator[Metric]:
        """Yields the metrics of one scrape."""
        yield InfoMetricFamily("qkms_node", "Id and version of the node.", value=self._identity)
        version = {"version": self._identity["version"]}
        yield InfoMetricFamily("qkms_build", "Version of qkms.", value=version)
        yield from self._seal()
        yield from self._consensus()
        yield from self._ledger()

    def _seal(self) -> Samples:
        sealed = GaugeMetricFamily(
            "qkms_sealed", "1 while the node is sealed and holds no root.", labels=("mode",)
        )
        sealed.add_metric((self._seal_mode,), float(self._sealed()))
        yield sealed

    def _consensus(self) -> Samples:
        status = self._replica.status()
        roles = GaugeMetricFamily("qkms_raft_role", "1 for the node's current role.", labels=("role",))
        for role in Role:
            roles.add_metric((role.name.lower(),), float(status.role is role))
        yield roles
        yield gauge("qkms_raft_term", "Current term.", status.term)
        yield gauge("qkms_raft_leader_known", "1 if the node knows a leader.", status.leader_id is not None)
        yield gauge("qkms_raft_commit_index", "Highest committed log index known.", status.commit_index)
        yield gauge("qkms_raft_applied_index", "Highest log index applied.", status.applied_index)
        lag = status.commit_index - status.applied_index
        yield gauge("qkms_raft_apply_lag", "Committed log entries not applied yet.", lag)
        yield gauge("qkms_raft_voters", "Voters by this node's log.", len(status.configuration.voters))
        yield gauge("qkms_disk_free_bytes", "Free space on the disk with this node's data.", status.free_bytes)
        what = "1 while disk space is so low that this node transfers leadership."
        yield gauge("qkms_disk_low", what, bool(status.disk_problem))
        what = "0 while the node may not vote because its disk is new or was reset to an earlier image."
        yield gauge("qkms_raft_may_vote", what, status.may_vote)
        yield gauge("qkms_raft_learners", "Learners by this node's log.", len(status.configuration.learners))
        yield gauge("qkms_raft_peers_connected", "Other members connected.", len(status.connected))
        what = "1 if all Raft traffic with the member is encrypted under QKD keys inside TLS."
        sealed = GaugeMetricFamily("qkms_raft_peer_qkd_sealed", what, labels=("peer",))
        for peer in sorted(status.configuration.members.keys() - {self._identity["node"]}):
            sealed.add_metric((peer,), float(peer in status.encrypted))
        yield sealed
        what = "1 for the TLS key exchange of the Raft connections with the member."
        groups = GaugeMetricFamily("qkms_raft_peer_tls_group", what, labels=("peer", "group"))
        for labels in sorted(status.tls_groups.items()):
            groups.add_metric(labels, 1)
        yield groups
        what = "Measured round trip to the connected member."
        round_trips = GaugeMetricFamily("qkms_raft_peer_round_trip_seconds", what, labels=("peer",))
        for peer, seconds in sorted(status.round_trips_s.items()):
            round_trips.add_metric((peer,), seconds)
        yield round_trips
        what = "How long Raft has repeatedly waited for this node's disk or CPU; 0 if its timers need not grow."
        yield gauge("qkms_raft_pause_seconds", what, status.pause_s)
        what = "1 if this node's clock differs from most voters' clocks, or no majority of them agrees."
        yield gauge("qkms_clock_wrong", what, bool(status.clock_problem))
        if status.staleness_s is not None:
            what = "Seconds since the start of the last read barrier that this node completed."
            yield gauge("qkms_staleness_seconds", what, status.staleness_s)

    def _ledger(self) -> Samples:
        with self._view() as state:
            revision = state.revision
            root = state.roots.get(state.active_epoch)
            by_algorithm = state.keys.counts["algorithm"].copy()
            by_state = state.versions.counts["state"].copy()
            sessions = len(state.sessions)
            requests = len(state.requests)
            sae_keys = state.sae_keys.counts["epoch"].total()
        yield gauge("qkms_ledger_revision", "Revision of the ledger at this node.", revision)
        yield from _describe_root(root)
        yield gauge("qkms_sessions", "Sessions in the ledger.", sessions)
        yield gauge("qkms_sae_keys", "SAE keys held until every slave has collected them.", sae_keys)
        yield gauge("qkms_requests_remembered", "Mutations whose outcome is remembered for retries.", requests)
        algorithms = GaugeMetricFamily("qkms_keys", "Keys by algorithm.", labels=("algorithm",))
        for algorithm, count in sorted(by_algorithm.items()):
            algorithms.add_metric((algorithm,), count)
        yield algorithms
        states = GaugeMetricFamily("qkms_key_versions", "Key versions by state.", labels=("state",))
        for state_of in VersionState:
            states.add_metric((state_of.name,), by_state[state_of])
        yield states


def _describe_root(root: RootRecord | None) -> Samples:
    yield gauge("qkms_root_epoch", "Active root epoch; 0: none.", 0 if root is None else root.epoch)
    grades = GaugeMetricFamily("qkms_root_grade", "1 for the grade of the active root epoch.", labels=("grade",))
    for grade in (Grade.PQC, Grade.QKD_PQC):
        grades.add_metric((grade.name,), float(root is not None and root.grade is grade))
    yield grades
    relays = 0 if root is None else len(root.relays)
    yield gauge("qkms_root_relays", "KMEs that saw a QKD key of the active root epoch in clear.", relays)
    what = "Highest QBER of the links that supplied QKD keys for the active root epoch; 1: a KME reports none."
    yield gauge("qkms_root_qber", what, 0.0 if root is None else root.qber)
    if root is not None:
        what = "Unix time at which the active root epoch was activated."
        yield gauge("qkms_root_activated_timestamp_seconds", what, root.activate_ms / 1000)


@dataclass(frozen=True)
class LaneUse:
    """The estimated CPU time of a lane's unfinished jobs, and how many jobs it has refused."""

    name: str
    queued_s: float
    refused: int


@dataclass(frozen=True)
class WorkUse:
    """The use of all lanes, and how many worker processes have been started."""

    lanes: Sequence[LaneUse]
    processes_started: int


class WorkState(Collector):
    """Collects the use of the work queue."""

    def __init__(self, read: Callable[[], WorkUse]) -> None:
        self._read = read

    def collect(self) -> Iterator[Metric]:
        """Yields the metrics of one scrape."""
        use = self._read()
        what = "Estimated CPU time of slow work that is waiting or running."
        queued = GaugeMetricFamily("qkms_work_queued_seconds", what, labels=("lane",))
        what = "Calls refused because their principal had too much slow work queued."
        refused = CounterMetricFamily("qkms_work_refused", what, labels=("lane",))
        for lane in use.lanes:
            queued.add_metric((lane.name,), lane.queued_s)
            refused.add_metric((lane.name,), lane.refused)
        yield queued
        yield refused
        yield CounterMetricFamily(
            "qkms_work_processes_started", "Worker processes started.", use.processes_started
        )
