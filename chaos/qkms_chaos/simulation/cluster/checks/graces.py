"""Compares each erasure with how long the cluster has run since its grace period last began."""

from dataclasses import dataclass

from qkms_chaos.simulation.cluster.cluster import Cluster
from qkms_node.ledger.commands import AnyCommand, DestroyVersion, Outcome, PostponeErasure
from qkms_node.ledger.keys.records import VersionState
from qkms_node.ledger.members.cluster_version import RELEASE_0_13, cluster_version
from qkms_node.ledger.state import State

LONGEST_STEP_MS = 600_000
"""A longer step of the ledger's time is an outage or a jump of the clocks."""


@dataclass
class _Grace:
    length_ms: int
    run_ms: int = 0


class Graces:
    """Checks the invariant `grace-kept`."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._time_ms = 0
        self._lost_logs = cluster.truth.lost_logs
        self._graces: dict[tuple[str, int], _Grace] = {}
        cluster.truth.listeners.append(self._check)

    def _check(self, command: AnyCommand, outcome: Outcome, state: State) -> None:
        step_ms = state.time_ms - self._time_ms
        self._time_ms = state.time_ms
        if self._lost_logs != self._cluster.truth.lost_logs or cluster_version(state) < RELEASE_0_13:
            self._lost_logs = self._cluster.truth.lost_logs
            self._graces.clear()  # The new history may lack the start of a grace period.
        self._pass_time(state, step_ms if 0 <= step_ms <= LONGEST_STEP_MS else 0)
        if outcome.replayed or not outcome.changed:
            return
        if isinstance(command, DestroyVersion):
            self._graces[command.key_id, command.version] = _Grace(command.grace_ms)
        elif isinstance(command, PostponeErasure):
            self._cluster.runtime.reach("a call postpones an erasure")
            if state.keys[command.key_id].disabled:
                self._cluster.runtime.breach("grace-kept", f"a call holds back the disabled keys/{command.key_id}")
            if grace := self._graces.get((command.key_id, command.version)):
                grace.run_ms = 0

    def _pass_time(self, state: State, step_ms: int) -> None:
        for (key_id, number), grace in list(self._graces.items()):
            grace.run_ms += step_ms
            version = state.versions.get((key_id, number))
            if version is not None and version.state is VersionState.DESTROY_SCHEDULED:
                continue
            del self._graces[key_id, number]
            if version is not None and version.state is VersionState.DESTROYED and grace.run_ms < grace.length_ms:
                self._cluster.runtime.breach(
                    "grace-kept",
                    f"keys/{key_id}/versions/{number} is erased after {grace.run_ms} of {grace.length_ms} ms",
                )
