"""Compares each change of a primary version with how long that version was published, in the ledger's time."""

from qkms_chaos.simulation.cluster.cluster import Cluster
from qkms_node.ledger.commands import ActivateVersion, AnyCommand, Outcome
from qkms_node.ledger.keys.records import KeyRecord, VersionState
from qkms_node.ledger.keys.usage import list_published
from qkms_node.ledger.state import State


class LeadTimes:
    """Checks the invariant `lead-time-kept`."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._facts = cluster.truth.latest
        self._since_ms: dict[tuple[str, int], int] = {}
        """Since when each next version has been published without a break."""
        cluster.truth.listeners.append(self._check)

    def _check(self, command: AnyCommand, outcome: Outcome, state: State) -> None:
        before = self._facts
        self._facts = self._cluster.truth.latest
        if before is self._facts:
            return
        old = before.keys.get(outcome.key.key_id) if outcome.key else None
        if before.history != self._facts.history:
            self._since_ms.clear()  # the lost cluster may never have served them
        elif old and old.primary and old.key_id in state.keys and state.keys[old.key_id].primary != old.primary:
            primary = before.versions[old.key_id, old.primary]
            if isinstance(command, ActivateVersion) and command.automatic:
                self._check_reason(old, state.time_ms - primary.activate_ms)
            if primary.state is VersionState.ACTIVE and not getattr(command, "immediately", False):
                self._check_wait(old, state.keys[old.key_id].primary, state.time_ms)
        staged = (name for name, key in self._facts.keys.items() if key.staged and not key.delete_ms)
        published = [(name, list_published(state, name)[1]) for name in staged]
        self._since_ms = {at: min(self._since_ms.get(at, state.time_ms), state.time_ms) for at in published}

    def _check_reason(self, key: KeyRecord, age_ms: int) -> None:
        if not (key.requested_ms or key.prefer_qkd or 0 < key.rotation_period_ms <= age_ms):
            self._cluster.runtime.breach("lead-time-kept", f"keys/{key.key_id} rotates without being due")

    def _check_wait(self, key: KeyRecord, number: int, now_ms: int) -> None:
        if not key.lead_time_ms:
            return
        waited_ms = now_ms - self._since_ms.get((key.key_id, number), now_ms)
        if waited_ms < key.lead_time_ms:
            self._cluster.runtime.breach(
                "lead-time-kept",
                f"keys/{key.key_id}/versions/{number} signs after {waited_ms} of {key.lead_time_ms} ms",
            )
        self._cluster.runtime.reach("a version signs after its lead time")
