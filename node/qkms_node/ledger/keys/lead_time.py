"""Plans the rotations of keys that publish their next version for a lead time before it signs. Pure.

            staged   validated, and published            primary
    ----------|---------|-----------------------------------|--------->
              |<------ STAGING_MS ------>|<-- lead time --->| one period after the last activation

`plan_rotation` derives the time of the next step from the records alone, so every change of a key simply plans
again. The leader takes the steps (`service.keys.rotation`), and the rules refuse one that is no longer due.
"""

from typing import NamedTuple

from msgspec.structs import replace

from qkms_node.keys.algorithms import ALGORITHMS, SIGNATURES
from qkms_node.keys.grade import Grade, satisfies
from qkms_node.ledger.keys.records import KeyRecord, StagingRecord, VersionRecord, VersionState
from qkms_node.ledger.members.cluster_version import SERVICES, cluster_version
from qkms_node.ledger.state import Refusal, State

STAGING_MS = 60_000
"""Time for generating and validating a version, so that these do not lengthen the period."""
MAX_PAUSE_MS = 300_000

STOPPED = frozenset({VersionState.SUSPENDED, VersionState.DESTROY_SCHEDULED, VersionState.DESTROYED})
"""States of a primary version with which an operator has stopped the key from encrypting."""


class Plan(NamedTuple):
    """When the next version becomes primary, and when the leader takes the next step; 0: never."""

    rotation_ms: int
    step_ms: int


def plan_rotation(state: State, key: KeyRecord) -> Plan:
    """Plans the next rotation of any key. Without a lead time, it is one step."""
    # A rotation would put a deactivated key back into use, or make a version that a partner lacks.
    primary = None if key.deactivate_ms or key.partner_id else state.versions.get((key.key_id, key.primary))
    staged = state.versions[key.key_id, key.staged] if key.staged_automatically else None
    lead_ms = get_lead_ms(state, key)
    due_ms = _find_due_ms(key, primary, staged) if primary else 0
    if staged is not None:
        assert staged.staging is not None
        if not due_ms:
            return Plan(0, staged.create_ms)  # to abort it
        if not staged.staging.validate_ms:
            return Plan(max(due_ms, staged.create_ms + lead_ms), staged.create_ms)
        due_ms = max(due_ms, find_ready_ms(state, key, staged.staging))
        return Plan(due_ms, due_ms)
    if primary is None or not due_ms or not lead_ms:
        return Plan(due_ms, due_ms)
    stage_ms = due_ms if due_ms == key.requested_ms else due_ms - lead_ms - STAGING_MS
    stage_ms = max(stage_ms, primary.activate_ms, find_pause_end_ms(state, key))
    return Plan(max(due_ms, stage_ms + lead_ms), stage_ms)


def get_lead_ms(state: State, key: KeyRecord) -> int:
    """Returns the lead time that applies to the key's next rotation.

    It is 0 while the primary version cannot sign, so that such a version is replaced at once.
    """
    primary = state.versions.get((key.key_id, key.primary))
    return (key.lead_time_ms or 0) if primary is not None and primary.state is VersionState.ACTIVE else 0


def find_ready_ms(state: State, key: KeyRecord, staging: StagingRecord) -> int:
    """The time from which a validated version may become primary."""
    lead_ms = get_lead_ms(state, key)
    if key.staged_automatically and not lead_ms:
        return staging.stage_ms
    published_ms = max(staging.validate_ms, key.republished_ms or 0)
    return max(staging.activate_after_ms, published_ms + lead_ms if lead_ms else 0)


def find_pause_end_ms(state: State, key: KeyRecord) -> int:
    """The end of the pause after a staged version was given up; 0 if there is none.

    It lets an operator stage a version instead, and limits how many versions a faulty voter can reject.
    """
    newest = state.versions[key.key_id, key.version_count]
    end_ms = 0 if newest.activate_ms else newest.compromise_ms or newest.destroy_ms
    return end_ms + min(key.lead_time_ms or 0, MAX_PAUSE_MS) if end_ms > (key.requested_ms or 0) else 0


def is_published(key: KeyRecord, version: VersionRecord) -> bool:
    """Whether a version is the validated next one of a key that signs.

    Keys for encryption publish nothing ahead: the cluster could not decrypt what a sender encrypted to it.
    """
    is_validated = version.staging is not None and bool(version.staging.validate_ms)
    return version.state is VersionState.PRE_ACTIVATION and is_validated and key.algorithm in SIGNATURES


def restart_lead_time(state: State, key: KeyRecord, now_ms: int = 0) -> KeyRecord:
    """Returns the key with the lead time of its staged version starting again now.

    Use it after a period in which verifiers could not fetch that version, such as while the key was discarded.
    """
    may_have_one = key.staged and key.algorithm in SIGNATURES and cluster_version(state) >= SERVICES
    return replace(key, republished_ms=max(state.time_ms, now_ms)) if may_have_one else key


def require_lead_time_fits(key_id: str, algorithm: str, lead_ms: int, period_ms: int) -> None:
    """Refuses a lead time for a key that does not sign, and one that leaves no room in the rotation period."""
    if lead_ms and algorithm not in SIGNATURES:
        raise Refusal(
            "ALGORITHM_UNSUITABLE",
            f"keys/{key_id} has algorithm {algorithm}; only a key that signs can have a lead time",
            algorithm=algorithm,
            operation="have a lead time",
            operations=", ".join(ALGORITHMS[algorithm].operations),
        )
    if 0 < period_ms <= lead_ms:
        raise Refusal(
            "INVALID_FIELD",
            f"the lead time of keys/{key_id}, {lead_ms / 1000:.10g} s, must be shorter than its rotation period, "
            f"{period_ms / 1000:.10g} s; change one of them",
        )


def require_no_lead_time(state: State, key: KeyRecord) -> None:
    """Refuses an immediate rotation of a key with a lead time, because no verifier would know the new version."""
    if lead_ms := get_lead_ms(state, key):
        raise Refusal(
            "ACTIVATION_TOO_EARLY",
            f"keys/{key.key_id} publishes a version for {lead_ms / 1000:.10g} s before it signs: use `qkms keys "
            f"rotate {key.key_id} --gradual`, or --immediately if verifiers may reject signatures for that long",
            lead_time_ms=lead_ms,
        )


def _find_due_ms(key: KeyRecord, primary: VersionRecord, staged: VersionRecord | None) -> int:
    """Returns the time at which the key's next rotation is due, or 0 if none is.

    That is the earliest of three times: when BeginRotation requested one, when the rotation period ends, and when
    a version with QKD was staged for a key that prefers QKD and whose primary version lacks it.
    """
    times = [key.requested_ms] if key.requested_ms else []
    if key.rotation_period_ms:
        times.append(primary.activate_ms + key.rotation_period_ms)
    if staged is not None and key.prefer_qkd and primary.grade is Grade.PQC and satisfies(staged.grade, Grade.QKD):
        times.append(staged.create_ms)
    return min(times, default=0)
