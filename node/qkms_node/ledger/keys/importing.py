"""The rule that imports a key with all its versions at once.

The versions have already protected data elsewhere, so they keep their numbers and are usable at once. The voters
confirm the last version afterwards, just as a late voter confirms a staged version after its activation. The
earlier versions are not confirmed, like those that a rotation has superseded, because that would take a log entry
for each version and voter.
"""

from itertools import pairwise

from msgspec import UNSET
from msgspec.structs import replace

from qkms_node.keys.grade import Grade
from qkms_node.keys.origin import Format, Origin
from qkms_node.ledger.commands import CreateKey, ImportedVersion, ImportKey, Outcome, WhenPresent
from qkms_node.ledger.history.rules import find_highest_importable
from qkms_node.ledger.keys.conditions import (
    PROPOSAL_STALE,
    public,
    require_context_fits,
    require_enabled,
    require_grade,
    require_leases_fit,
    require_none_staged,
    usable_root,
)
from qkms_node.ledger.keys.copies import digest_salts
from qkms_node.ledger.keys.discarding import discard, require_discardable
from qkms_node.ledger.keys.lead_time import get_lead_ms
from qkms_node.ledger.keys.leases import require_name_released, require_use_ended
from qkms_node.ledger.keys.numbers import list_run_starts, next_number
from qkms_node.ledger.keys.records import KeyRecord, StagingRecord, TransitRecord, VersionRecord, VersionState
from qkms_node.ledger.keys.rules import create_key, make_primary, require_creatable
from qkms_node.ledger.members.cluster_version import RELEASE_0_5, cluster_version
from qkms_node.ledger.registry import applies
from qkms_node.ledger.roots.provenance import provenance_of, provenance_of_root, require_version, requirements_of
from qkms_node.ledger.state import Refusal, State


@applies(ImportKey)
def import_key(state: State, command: ImportKey) -> Outcome:
    """Creates the key unless it exists, adds the versions that it lacks, and makes the last one primary."""
    key, records = plan_import(state, command)
    missing = list_missing(state, command)
    if key is not None and not missing:
        primary = public(state.versions[key.key_id, key.primary])
        return Outcome(state.revision, note="already imported", key=key, version=primary)
    if key is None:
        if command.when_present is WhenPresent.REPLACE and command.key_id in state.keys:
            discard(state, state.keys[command.key_id], command.grace_ms)
        create_key(state, command.key)
        key = replace(state.keys[command.key_id], min_decrypt=command.min_decrypt, min_encrypt=command.min_encrypt)
    for record in records:
        state.versions[key.key_id, record.version] = record
    state.unconfirmed[key.key_id, records[-1].version] = state.revision + 1
    for new in missing:
        if new.chain:
            state.chains[key.key_id, new.version] = new.chain
    numbers = [key.version_count, *(record.version for record in records)]
    starts = {number for before, number in pairwise(numbers) if number != before + 1} - {*list_run_starts(state)}
    run_starts = (*(key.run_starts or ()), *sorted(starts)) or UNSET
    key = replace(key, version_count=numbers[-1], run_starts=run_starts)
    return make_primary(state, key, replace(records[-1], state=VersionState.ACTIVE))


def plan_import(state: State, command: ImportKey) -> tuple[KeyRecord | None, list[VersionRecord]]:
    """Returns the key, unless it is to be created, and its new versions, or refuses. Changes nothing."""
    numbers = [version.version for version in command.versions]
    if command.salts_seen and command.salts_seen != digest_salts(state, command.key_id, numbers):
        raise Refusal(PROPOSAL_STALE, f"keys/{command.key_id} may have got a copy of one of these versions")
    key = _find_target(state, command)
    missing = list_missing(state, command)
    if key is not None:
        if not missing:
            return key, []
        require_enabled(key)
        require_none_staged(key)
        if get_lead_ms(state, key):
            raise Refusal(
                "ACTIVATION_TOO_EARLY",
                f"keys/{key.key_id} has a lead time, and this import would sign at once; stage the version with "
                "`qkms keys import`, or remove the lead time",
            )
    if command.numbered_here and missing[0].version != (expected := next_number(state, command.key_id)):
        raise Refusal(PROPOSAL_STALE, f"the next version of keys/{command.key_id} is {expected}")
    if missing[-1].version > (limit := find_highest_importable(state)):
        raise Refusal("INVALID_FIELD", f"version {missing[-1].version} is above the limit of {limit} for imports")
    records = _build_records(state, command, key or command.key, missing)
    if key is None and command.when_present is WhenPresent.REPLACE and command.key_id in state.keys:
        require_use_ended(state, state.keys[command.key_id])
        require_name_released(state, command.key_id)
    elif key is None:
        require_creatable(state, command.key)
    return key, records


def list_missing(state: State, command: ImportKey) -> list[ImportedVersion]:
    """The versions that the command would add."""
    key = state.keys.get(command.key_id)
    merges = key is not None and command.when_present is WhenPresent.MERGE
    highest = key.version_count if key is not None and merges else 0
    return [version for version in command.versions if version.version > highest]


def _find_target(state: State, command: ImportKey) -> KeyRecord | None:
    """The key to add the versions to; None if it is to be created. Refuses if the existing key does not fit."""
    mode = command.when_present
    name = f"keys/{command.key_id}"
    creation = command.key
    key = state.key(command.key_id) if mode is WhenPresent.APPEND else state.keys.get(command.key_id)
    if key is None or mode is WhenPresent.REFUSE:
        return None
    if command.authorized_as_new:
        raise Refusal(PROPOSAL_STALE, f"{name} was created meanwhile")
    if mode is WhenPresent.REPLACE:
        require_discardable(key)
        # Once the old key is discarded, creating the new one must not be refused.
        require_context_fits(creation.key_id, creation.algorithm, creation.required_context)
        require_leases_fit(creation.key_id, creation.algorithm, creation.allow_leases)
        return None
    if conflict := _find_conflict(state, key, command):
        raise Refusal("KEY_EXISTS", f"{name} exists already, and {conflict}; choose another key_id", name=name)
    return key


def _find_conflict(state: State, key: KeyRecord, command: ImportKey) -> str:
    """Returns the reason why the imported versions cannot be added to this key, or "" if they can.

    Both must be of the same type. For a merge, they must also be the same key at an earlier or later time: they
    share at least one version, and no number has different material.
    """
    ours = key.transit or TransitRecord()
    theirs = command.key.transit or TransitRecord()
    derives_alike = (ours.derived, ours.convergent) == (theirs.derived, theirs.convergent)
    if key.algorithm != command.key.algorithm or not derives_alike:
        return "is of another type"
    if command.when_present is WhenPresent.APPEND:
        return ""
    shared = 0
    for given in (version for version in command.versions if version.version <= key.version_count):
        known = state.versions.get((key.key_id, given.version))
        if known is None:
            if given.version < key.min_decrypt:
                continue
            return f"has no version {given.version}"
        # What was destroyed here does not come back.
        is_destroyed = known.state is VersionState.DESTROYED
        is_same = is_destroyed or known.check_value == given.check_value
        if not (is_same and known.activate_ms and _read_meaning(known.origin) == _read_meaning(given.origin)):
            return f"its version {given.version} is another one"
        shared += not is_destroyed
    return "" if shared else "has none of these versions"


def _read_meaning(origin: Origin | None) -> tuple[Format, str]:
    return (origin.format, origin.key_id) if origin else (Format.NATIVE, "")


def _build_records(
    state: State, command: ImportKey, key: KeyRecord | CreateKey, versions: list[ImportedVersion]
) -> list[VersionRecord]:
    """Returns the versions as DEACTIVATED records, or refuses if they do not meet the key's requirements."""
    name = f"keys/{command.key_id}"
    now_ms = state.time_ms
    root = usable_root(state, command.epoch)
    seen = provenance_of_root(root)
    has_grades = cluster_version(state) >= RELEASE_0_5
    if (wrapping := state.keys.get(command.wrapping_key_id)) is not None:
        seen = seen.with_more(provenance_of(state, state.versions[wrapping.key_id, wrapping.primary]))
    records = [
        VersionRecord(
            version=new.version,
            state=VersionState.DEACTIVATED,
            grade=Grade.IMPORTED,
            epoch=command.epoch,
            wrapped=new.wrapped,
            check_value=new.check_value,
            create_ms=(create_ms := min(new.create_ms or now_ms, now_ms)),
            activate_ms=create_ms,
            staging=StagingRecord(
                state.revision + 1,
                now_ms,
                now_ms,
                command.voters if new is versions[-1] else (),
                validate_ms=now_ms,
                origin=new.origin or UNSET,
                protection_grade=root.grade if has_grades else UNSET,
            ),
            public_key=new.public_key,
            relayed=seen.relayed,
            qber=seen.qber,
        )
        for new in versions
    ]
    require_grade(name, Grade.IMPORTED, key.required_grade)
    require_version(state, name, records[-1], requirements_of(key))
    return records
