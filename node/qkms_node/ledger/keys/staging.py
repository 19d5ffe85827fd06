"""Rules for a rotation in several steps, in which a version is activated only after validation.

Take a key at version 3 in a cluster of three voters:

1. StageVersion or ImportVersion adds version 4 as PRE_ACTIVATION. Services keep using version 3.
2. Each voter unwraps version 4, and sends ConfirmVersion with the check value that it has computed. A voter that
   fails sends RejectVersion, which erases the version.
3. ValidateVersion succeeds once two voters have confirmed.
4. ActivateVersion makes version 4 primary, but not before the key's `max_staleness` has passed since step 1. By
   then, each node has either heard of the version or stopped serving the key, so none meets a ciphertext that it
   cannot place.

A key has at most one staged version. Steps 2 to 4 change nothing when they are repeated, and the number of an
aborted version is never used again.

A key without a primary version was never used, so its first version need not wait. `lead_time` says when the
leader takes these steps by itself.
"""

from msgspec import UNSET
from msgspec.structs import replace

from qkms_node.keys.grade import Grade, satisfies
from qkms_node.ledger.commands import (
    AbortVersion,
    ActivateVersion,
    ConfirmVersion,
    ImportVersion,
    NewVersion,
    OpenImport,
    Outcome,
    RejectVersion,
    SettleVersion,
    StageVersion,
    ValidateVersion,
)
from qkms_node.ledger.keys.conditions import (
    PROPOSAL_STALE,
    new_version,
    public,
    require_enabled,
    require_grade,
    require_none_staged,
    require_primary,
    require_rotatable,
    usable_root,
)
from qkms_node.ledger.keys.lead_time import STOPPED, find_pause_end_ms, find_ready_ms, get_lead_ms
from qkms_node.ledger.keys.numbers import next_number
from qkms_node.ledger.keys.records import (
    KeyRecord,
    PartnerRecord,
    StagingRecord,
    VersionRecord,
    VersionState,
    WrappingRecord,
)
from qkms_node.ledger.keys.rules import EXPIRE_IMPORT, drop_wrapping, make_primary
from qkms_node.ledger.keys.transitions import Step
from qkms_node.ledger.keys.versions import end_staging, erase, require_transition, store
from qkms_node.ledger.members.cluster_version import RELEASE_0_3, RELEASE_0_5, cluster_version
from qkms_node.ledger.registry import applies
from qkms_node.ledger.roots.protection_grade import with_protection_grade
from qkms_node.ledger.roots.provenance import (
    provenance_of,
    provenance_of_root,
    require_root,
    require_version,
    requirements_of,
)
from qkms_node.ledger.roots.records import RootRecord
from qkms_node.ledger.sites.topology import get_declaration
from qkms_node.ledger.state import Refusal, State, voters

_ACTIVATED = (VersionState.ACTIVE, VersionState.DEACTIVATED, VersionState.SUSPENDED)


@applies(StageVersion)
def stage_version(state: State, command: StageVersion) -> Outcome:
    """Adds the next version, which waits for activation."""
    key = state.key(command.key_id)
    require_rotatable(key)
    if command.automatic:
        if not is_to_be_staged(state, key, state.time_ms):
            raise Refusal(PROPOSAL_STALE, f"no version of keys/{key.key_id} is due to be staged")
        key = replace(key, staged_automatically=True)
    return add_staged(state, key, _plan_version(state, key, command.new), command.voters)


def is_to_be_staged(state: State, key: KeyRecord, now_ms: int) -> bool:
    """Whether the leader should stage the next version of a key with a lead time."""
    if key.staged or not get_lead_ms(state, key):
        return False
    root = state.roots.get(state.active_epoch)
    has_qkd = root is not None and satisfies(root.grade, Grade.QKD)
    for_qkd = key.key_id in state.awaiting_qkd and has_qkd and now_ms >= find_pause_end_ms(state, key)
    return for_qkd or key.key_id in state.rotation_due


def is_to_be_activated(state: State, key: KeyRecord) -> bool:
    """Whether the leader should activate the version that it has staged."""
    is_due = key.staged_automatically and key.key_id in state.rotation_due and not key.step_ms
    return bool(is_due) and not key.disabled and state.versions[key.key_id, key.primary].state not in STOPPED


@applies(OpenImport)
def open_import(state: State, command: OpenImport) -> Outcome:
    """Stores the key pair under which a caller will wrap material for import.

    It is deleted when it is used, replaced or expired.
    """
    key = state.key(command.key_id)
    require_enabled(key)
    root = usable_root(state, command.epoch)
    require_root(f"keys/{key.key_id}", root, requirements_of(key))
    wrapping = WrappingRecord(
        key_id=key.key_id,
        import_id=command.import_id,
        method=command.method,
        public=command.public,
        epoch=root.epoch,
        sealed=command.sealed,
        create_ms=state.time_ms,
        expire_ms=state.time_ms + command.ttl_ms,
    )
    drop_wrapping(state, key.key_id)
    state.wrappings[key.key_id] = wrapping
    state.schedule(wrapping.expire_ms, EXPIRE_IMPORT, key.key_id)
    return Outcome(state.revision + 1, changed=True, key=key, wrapping=replace(wrapping, sealed=b""))


@applies(ImportVersion)
def import_version(state: State, command: ImportVersion) -> Outcome:
    """Stages imported material with grade IMPORTED, and consumes its wrapping key."""
    outcome = add_staged(state, state.key(command.key_id), plan_import(state, command), command.voters)
    drop_wrapping(state, command.key_id)
    return outcome


def plan_import(state: State, command: ImportVersion) -> VersionRecord:
    """Returns the version that an import would stage, or refuses. Changes nothing."""
    key = state.key(command.key_id)
    # The root of the wrapping key's epoch also protected the imported material in transit.
    under = state.roots[find_wrapping(state, key.key_id, command.import_id).epoch]
    require_root(f"keys/{key.key_id}", under, requirements_of(key))
    return _plan_version(state, key, command.new, under)


def find_wrapping(state: State, key_id: str, import_id: str) -> WrappingRecord:
    """Returns the wrapping key of an import, or refuses with IMPORT_NOT_FOUND."""
    known = state.wrappings.get(key_id)
    if known is None or known.import_id != import_id:
        name = f"keys/{key_id}/imports/{import_id}"
        raise Refusal(
            "IMPORT_NOT_FOUND",
            f"there is no {name}: it was used, replaced or has expired; get new import parameters",
            name=name,
        )
    return known


def expire_import(state: State, key_id: str, due_ms: int) -> bool:
    """Drops a wrapping key that was not used in time; returns True if there was one."""
    known = state.wrappings.get(key_id)
    if known is None or known.expire_ms != due_ms:
        return False
    del state.wrappings[key_id]
    return True


@applies(ConfirmVersion)
def confirm_version(state: State, command: ConfirmVersion) -> Outcome:
    """Records that a voter has unwrapped the version and found the right check value.

    A late confirmation counts too, and a repeated one changes nothing.
    """
    key, version, staging = _find_staging(state, command)
    if command.node_id in staging.confirmed or (key.key_id, version.version) not in state.unconfirmed:
        return Outcome(state.revision, note="already settled", key=key, version=public(version))
    if command.revision < staging.revision:
        raise Refusal("EVIDENCE_REFUSED", f"node {command.node_id} has not applied the staging yet")
    if command.check_value != version.check_value:
        raise Refusal("EVIDENCE_REFUSED", f"node {command.node_id} found another check value: it is to reject")
    # Sort by node id, so that the record does not depend on the order of arrival.
    confirmed = dict(sorted({**staging.confirmed, command.node_id: command.revision}.items()))
    return _store_evidence(state, key, version, replace(staging, confirmed=confirmed))


@applies(RejectVersion)
def reject_version(state: State, command: RejectVersion) -> Outcome:
    """Erases a staged version that a voter cannot unwrap, and records the reason.

    A version that is already active stays, since a quorum can unwrap it; the rejection is recorded.
    """
    key, version, staging = _find_staging(state, command)
    if version.state is VersionState.PRE_ACTIVATION:
        return _abort(state, key, version, f"{command.node_id}: {command.reason}")
    if command.node_id in staging.rejected or (key.key_id, version.version) not in state.unconfirmed:
        return Outcome(state.revision, note="already settled", key=key, version=public(version))
    rejected = dict(sorted({**staging.rejected, command.node_id: command.reason}.items()))
    return _store_evidence(state, key, version, replace(staging, rejected=rejected))


@applies(SettleVersion)
def settle_version(state: State, command: SettleVersion) -> Outcome:
    """Keeps a version from waiting for ever for the confirmations of members that have left.

    If the version lacks its quorum, the present voters are asked instead. If it has its quorum, the ledger stops
    waiting for the rest.
    """
    if asked := find_present_voters(state, command.key_id, command.version):
        version = state.versions[command.key_id, command.version]
        assert version.staging is not None
        _store_evidence(state, state.key(command.key_id), version, replace(version.staging, voters=asked))
        return Outcome(state.revision + 1, changed=True)
    if not awaits_only_removed_voters(state, command.key_id, command.version):
        return Outcome(state.revision, note="nothing to settle")
    del state.unconfirmed[command.key_id, command.version]
    return Outcome(state.revision + 1, changed=True)


def find_present_voters(state: State, key_id: str, number: int) -> tuple[str, ...]:
    """Returns the new list of voters for a version that lacks its quorum, or () if its list needs no change.

    Suppose that a, b and c were asked, a has confirmed, and then d and e have replaced a and b. The new list is a,
    c, d and e. The evidence of a still counts, because it has shown that the material can be unwrapped.
    """
    if (key_id, number) not in state.unconfirmed or cluster_version(state) < RELEASE_0_5:
        return ()
    staging = state.versions[key_id, number].staging
    present = voters(state).difference(get_declaration(state).witnesses)
    if staging is None or not present or len(staging.confirmed) >= count_needed(state, staging):
        return ()
    asked = {*present, *staging.confirmed, *staging.rejected}
    return () if asked == set(staging.voters) else tuple(sorted(asked))


def awaits_only_removed_voters(state: State, key_id: str, number: int) -> bool:
    """Whether a version has its quorum, and every voter that has not reported has left the cluster."""
    if (key_id, number) not in state.unconfirmed or not state.members:
        return False
    staging = state.versions[key_id, number].staging
    if staging is None or len(staging.confirmed) < count_needed(state, staging):
        return False
    silent = set(staging.voters) - {*staging.confirmed, *staging.rejected}
    return not any(node_id in state.members for node_id in silent)


@applies(ValidateVersion)
def validate_version(state: State, command: ValidateVersion) -> Outcome:
    """Marks a staged version as valid, if enough voters have unwrapped it and it meets the key's requirements.

    Repeating the command changes nothing, even after the activation.
    """
    key = state.key(command.key_id)
    version = state.version(key.key_id, command.version)
    was_validated = version.state in _ACTIVATED and version.staging is not None and version.staging.validate_ms
    if not (was_validated and cluster_version(state) >= RELEASE_0_3):
        require_transition(key, version, Step.ACTIVATE)
    staging = version.staging
    assert staging is not None
    if staging.validate_ms:
        return Outcome(state.revision, note="already validated", key=key, version=public(version))
    require_grade(f"keys/{key.key_id}", version.grade, key.required_grade)
    require_version(state, f"keys/{key.key_id}", version, requirements_of(key))
    needed = count_needed(state, staging)
    if len(staging.confirmed) < needed:
        missing = sorted(set(staging.voters) - set(staging.confirmed))
        raise Refusal(
            "VERSION_NOT_VALIDATED",
            f"version {version.version} of keys/{key.key_id} was confirmed by {len(staging.confirmed)} of the "
            f"{needed} nodes that are needed; missing {', '.join(missing)}; retry when they have caught up",
            confirmed=",".join(staging.confirmed),
            missing=",".join(missing),
        )
    return store(state, key, replace(version, staging=replace(staging, validate_ms=state.time_ms)))


@applies(ActivateVersion)
def activate_version(state: State, command: ActivateVersion) -> Outcome:
    """Makes a validated version primary; the old primary can still decrypt."""
    key = state.key(command.key_id)
    version = state.version(key.key_id, command.version)
    name = f"keys/{key.key_id}/versions/{version.version}"
    if command.as_rotation and not (key.staged_automatically and key.staged == version.version):
        raise Refusal(PROPOSAL_STALE, f"{name} is no longer the next version")
    if key.primary == version.version:
        return Outcome(state.revision, note="already active", key=key, version=public(version))
    target = require_transition(key, version, Step.ACTIVATE)
    require_primary(key, command.expected_primary)
    require_enabled(key)
    staging = version.staging
    assert staging is not None
    if command.automatic and not is_to_be_activated(state, key):
        raise Refusal(PROPOSAL_STALE, f"the activation of {name} is not due")
    # Without a wait, the cluster's own version is as good as one from RotateKey, which is not validated either.
    if not key.staged_automatically or (get_lead_ms(state, key) and not command.immediately):
        _require_ready(state, key, name, staging, waits=not command.immediately)
    require_grade(f"keys/{key.key_id}", version.grade, key.required_grade)
    require_version(state, f"keys/{key.key_id}", version, requirements_of(key))
    return make_primary(state, key, replace(version, state=target, activate_ms=state.time_ms))


@applies(AbortVersion)
def abort_version(state: State, command: AbortVersion) -> Outcome:
    """Aborts a staged version and erases its material."""
    key = state.key(command.key_id)
    version = state.version(key.key_id, command.version)
    if version.state is VersionState.DESTROYED and not version.activate_ms:
        return Outcome(state.revision, note="already aborted", key=key, version=public(version))
    require_transition(key, version, Step.ABORT)
    return _abort(state, key if command.automatic else replace(key, requested_ms=UNSET), version, command.reason)


def quorum(staging: StagingRecord) -> int:
    """A majority of the voters that were asked to unwrap a version."""
    return len(staging.voters) // 2 + 1


def count_needed(state: State, staging: StagingRecord) -> int:
    """Returns how many voters must have unwrapped a version before it is valid.

    That is a Raft majority, less the witnesses, which hold no keys; and it is at least one. Of three ordinary
    voters it takes two. Of two voters and a witness it takes one, so that keys can rotate while a site is down.
    """
    witnesses = len(voters(state).intersection(get_declaration(state).witnesses))
    return max(1, (len(staging.voters) + witnesses) // 2 + 1 - witnesses)


def _require_ready(state: State, key: KeyRecord, name: str, staging: StagingRecord, *, waits: bool) -> None:
    """Refuses to activate a version that is not validated or, if `waits`, whose waiting time has not passed."""
    if not staging.validate_ms:
        raise Refusal("VERSION_NOT_VALIDATED", f"{name} is not validated yet; validate it first")
    wait_ms = find_ready_ms(state, key, staging) - state.time_ms
    if waits and wait_ms > 0:
        reason = "until then a node may not have heard of it"
        if get_lead_ms(state, key):
            reason = "until then verifiers may not know it; in an emergency, add --immediately"
        raise Refusal(
            "ACTIVATION_TOO_EARLY", f"{name} can be activated in {wait_ms / 1000:g} s: {reason}", wait_ms=wait_ms
        )


def _plan_version(
    state: State, key: KeyRecord, new: NewVersion, imported_under: RootRecord | None = None
) -> VersionRecord:
    """Checks a new version against the key's requirements, and returns its record.

    For imported material, `imported_under` is the root that protected the wrapping key. The version inherits that
    root's relays and QBER, because whoever knew the root could have read the import.
    """
    require_enabled(key)
    require_none_staged(key)
    name = f"keys/{key.key_id}"
    version = new_version(state, name, new, next_number(state, key.key_id), 0, requirements_of(key))
    if imported_under is not None:
        seen = provenance_of(state, version).with_more(provenance_of_root(imported_under))
        version = replace(version, grade=Grade.IMPORTED, relayed=seen.relayed, qber=seen.qber)
    require_grade(name, version.grade, key.required_grade)
    return version


def add_staged(
    state: State,
    key: KeyRecord,
    version: VersionRecord,
    voters: tuple[str, ...],
    partner: PartnerRecord | None = None,
) -> Outcome:
    """Stores a new version as the key's staged one; the caller has checked all conditions."""
    waits = key.primary and not key.staged_automatically  # a rotation by period has never waited for caches
    after_ms = max(state.time_ms + key.max_staleness_ms, key.stale_until_ms) if waits else state.time_ms
    staging = StagingRecord(state.revision + 1, state.time_ms, after_ms, voters, partner=partner or UNSET)
    version = replace(version, state=VersionState.PRE_ACTIVATION, activate_ms=0, staging=staging)
    if cluster_version(state) >= RELEASE_0_5:
        version = with_protection_grade(version, state.active_root().grade)
    state.unconfirmed[key.key_id, version.version] = staging.revision
    return store(state, replace(key, staged=version.version, version_count=version.version), version)


def _abort(state: State, key: KeyRecord, version: VersionRecord, reason: str) -> Outcome:
    return erase(
        state,
        end_staging(state, key, version),
        replace(version, reason=reason, destroy_ms=state.time_ms),
        Step.ABORT,
    )


def _store_evidence(state: State, key: KeyRecord, version: VersionRecord, staging: StagingRecord) -> Outcome:
    """Stores a confirmation or rejection; once every voter has reported, stops waiting for more."""
    if {*staging.confirmed, *staging.rejected} >= set(staging.voters):
        del state.unconfirmed[key.key_id, version.version]
    version = state.versions[key.key_id, version.version] = replace(version, staging=staging)
    return Outcome(state.revision + 1, changed=True, key=key, version=public(version))


def _find_staging(
    state: State, command: ConfirmVersion | RejectVersion
) -> tuple[KeyRecord, VersionRecord, StagingRecord]:
    """Returns the records that a voter's report is about. Refuses a node that was not asked."""
    key = state.key(command.key_id)
    version = state.version(key.key_id, command.version)
    if version.staging is None or command.node_id not in version.staging.voters:
        raise Refusal("NOT_A_VOTER", f"node {command.node_id} is not a voter of version {version.version}")
    return key, version, version.staging
