"""The rule that brings versions of a key back from a backup, into a running cluster.

They return suspended or compromised, so they serve nothing until an operator says so. Only the version of a KMIP
client can be an active primary version again. A version that the cluster still has stays as it is.
"""

from msgspec import UNSET
from msgspec.structs import replace

from qkms.key_ids import split_key_id
from qkms_node.keys.grade import Grade
from qkms_node.ledger.commands import Outcome, RecoverVersions
from qkms_node.ledger.history.rules import find_highest_importable
from qkms_node.ledger.keys.conditions import usable_root
from qkms_node.ledger.keys.copies import is_copy, iterate_compromised
from qkms_node.ledger.keys.numbers import first_number, list_run_starts
from qkms_node.ledger.keys.protection import derive_export, serves_kmip_client
from qkms_node.ledger.keys.records import KeyRecord, TransitRecord, VersionRecord, VersionState
from qkms_node.ledger.keys.rules import deactivate
from qkms_node.ledger.kmip.labels import is_object
from qkms_node.ledger.kmip.objects import SHARED_NAMES, exists, list_holders
from qkms_node.ledger.members.cluster_version import RELEASE_0_5, cluster_version
from qkms_node.ledger.mounts.rules import require_mount
from qkms_node.ledger.records import EventType
from qkms_node.ledger.registry import applies
from qkms_node.ledger.roots.provenance import provenance_of_root, requirements_of
from qkms_node.ledger.roots.rewrap import movable
from qkms_node.ledger.state import Refusal, State

_OPTION = "if that is to be undone, give --replace-destroyed"


@applies(RecoverVersions)
def recover_versions(state: State, command: RecoverVersions) -> Outcome:
    """Adds the versions that the key lacks, and the key itself if it is missing."""
    records = plan_recovery(state, command)
    key_id = command.key_id
    key = state.keys.get(key_id)
    if not records:
        return Outcome(state.revision, note="already there", key=key)
    numbers = [record.version for record in records]
    is_missing = key is None
    key = key or _revive(state, command, max(numbers))
    if key.version_count not in numbers and (key_id, key.version_count) not in state.versions:
        records.append(_reserve(key.version_count))
    if key.kmip and (taken := list_taken_names(state, key)):
        names = tuple(name for name in key.kmip.names if name.value not in taken)
        key = replace(key, kmip=replace(key.kmip, names=names))
    for record in records:
        state.versions[key_id, record.version] = record
    state.chains.update({(key_id, number): chain for number, chain in command.chains if number in numbers})
    starts = {each.version for each in records if (key_id, each.version - 1) not in state.versions}
    revoked = {*(key.revoked or ()), *set(command.key.revoked or ()).intersection(numbers)}
    key = replace(
        key,
        version_count=max(key.version_count, *numbers),
        run_starts=tuple(sorted({*(key.run_starts or ()), *starts.difference(list_run_starts(state))})) or UNSET,
        revoked=tuple(sorted(revoked)) or UNSET,
        revision=state.revision + 1,
    )
    if key.primary in numbers and resumes_service(state, command, key.primary):
        key = replace(key, deactivate_ms=UNSET)
    elif key.primary in numbers and not key.deactivate_ms:  # or enabling it would let it protect data
        key = deactivate(state, key)
    state.keys[key_id] = key
    if is_missing:
        state.emit(EventType.KEY_CREATED, f"keys/{key_id}")
    for record in records:
        state.emit(EventType.VERSION_STATE_CHANGED, f"keys/{key_id}", record.version, record.state)
    return Outcome(state.revision + 1, changed=True, key=key)


def resumes_service(state: State, command: RecoverVersions, number: int) -> bool:
    """Returns whether a recovered version may become active again once it is enabled.

    This is allowed only for the version that a KMIP client uses, because that client knows no other. The version
    must not have been revoked in the backup, in the current key, or in a discarded key of that name.
    """
    saved = command.key
    if cluster_version(state) < RELEASE_0_5 or not serves_kmip_client(saved):
        return False
    names = command.key_id, *state.keys.after("", f"{command.key_id}~")
    return (is_object(saved) or number == saved.primary) and not any(
        number in (key.revoked or ()) or (key.deactivate_ms and key.primary == number)
        for key in (saved, *filter(None, map(state.keys.get, names)))
    )


def list_taken_names(state: State, key: KeyRecord) -> list[str]:
    """Returns the names of a recovered KMIP object that its creator has since given to other objects.

    Those objects keep the names, and the recovered one loses them.
    """
    names = [name.value for name in key.kmip.names if name.value not in SHARED_NAMES] if key.kmip else []
    return [
        name
        for name in names
        if any(
            other.key_id != key.key_id and other.creator == key.creator and exists(state, other)
            for other in list_holders(state, name)
        )
    ]


def list_absent(state: State, command: RecoverVersions) -> list[VersionRecord]:
    """Those of the command's versions of which the cluster has no material."""
    known = ((each, state.versions.get((command.key_id, each.version))) for each in command.versions)
    return [each for each, own in known if own is None or own.state is VersionState.DESTROYED]


def plan_recovery(state: State, command: RecoverVersions) -> list[VersionRecord]:
    """Returns the records that the command adds, or refuses. Changes nothing."""
    key = state.keys.get(command.key_id)
    _require_same_key(state, key, command)
    for version in command.versions:
        _require_place(state, key, version, command)
    root = usable_root(state, command.epoch)
    demands = requirements_of(key or command.key)
    seen = provenance_of_root(root)
    marks = list(iterate_compromised(state, command.key_id))
    records = []
    for version in list_absent(state, command):
        grade = (version.staging and version.staging.protection_grade) or version.grade
        if not movable(replace(version, epoch=0, grade=grade), root, demands):
            raise Refusal(
                "GRADE_TOO_LOW",
                f"root epoch {root.epoch}, of grade {root.grade.name}, would weaken keys/{command.key_id}/"
                f"versions/{version.version}, of grade {grade.name}, or fails its key's limits on relays "
                "and QBER; wait for a root that meets them (qkms root show)",
            )
        copies = (each for each in marks if each.version == version.version and is_copy(each, version))
        marked = version if version.compromise_ms else next(copies, version)
        records.append(
            replace(
                version,
                state=VersionState.COMPROMISED if marked.compromise_ms else VersionState.SUSPENDED,
                epoch=root.epoch,
                activate_ms=version.activate_ms or version.create_ms,
                destroy_ms=0,
                compromise_ms=marked.compromise_ms,
                reason=marked.reason,
                staging=version.staging and replace(version.staging, voters=(), confirmed={}, rejected={}),
                relayed=version.relayed or seen.relayed,
                qber=max(version.qber, seen.qber),
            )
        )
    return records


def _require_same_key(state: State, key: KeyRecord | None, command: RecoverVersions) -> None:
    name = f"keys/{command.key_id}"
    saved = command.key
    if key is None:
        is_deleted = command.key_id in state.tombstones or any(state.keys.after("", f"{command.key_id}~"))
        if is_deleted and not command.replace_destroyed:
            raise Refusal("KEY_DELETED", f"{name} was deleted; {_OPTION}", name=name)
        if saved.transit:
            require_mount(state, split_key_id(command.key_id)[0])
        return
    ours = key.transit or TransitRecord()
    theirs = saved.transit or TransitRecord()
    if (key.algorithm, ours.derived, ours.convergent) != (saved.algorithm, theirs.derived, theirs.convergent):
        raise Refusal("KEY_EXISTS", f"{name} is of another type here than in the backup", name=name)
    if key.create_ms != saved.create_ms and (loss := _find_loss(key, saved, command.request.principal)):
        advice = "delete it once its own data is safe, or decrypt the old data in a restored cluster"
        raise Refusal("KEY_EXISTS", f"{name} is another key here, and would {loss}; {advice}", name=name)


def _find_loss(key: KeyRecord, saved: KeyRecord, caller: str) -> str:
    """Describes the protection that the backup's versions would lose by being added to `key`, or returns "".

    `saved` is the key in the backup, and `key` a different one that was created later under the same name.
    """
    if derive_export(key) > derive_export(saved):
        return "make these exportable"
    if key.creator and key.creator not in (saved.creator, caller):  # the caller can open the backup anyway
        return f"give these to its creator {key.creator}"
    if lacking := sorted({*(saved.required_context or ())} - {*(key.required_context or ())}):
        return f"not require the context {', '.join(lacking)}"
    return ""


def _require_place(state: State, key: KeyRecord | None, version: VersionRecord, command: RecoverVersions) -> None:
    name = f"keys/{command.key_id}/versions/{version.version}"
    known = state.versions.get((command.key_id, version.version))
    if known is not None and known != _reserve(version.version):
        if not is_copy(known, version):
            raise Refusal("KEY_EXISTS", f"{name} has other material here; name only the other versions", name=name)
        if known.state is VersionState.DESTROYED and not command.replace_destroyed:
            raise Refusal("VERSION_DESTROYED", f"{name} was destroyed; {_OPTION}", name=name)
    elif max(version.version, command.key.version_count) > (limit := find_highest_importable(state)):
        raise Refusal("INVALID_FIELD", f"keys/{command.key_id} has versions above the limit of {limit}")
    elif key and serves_kmip_client(key) and version.version < first_number(state, key.key_id):
        raise Refusal("KEY_EXISTS", f"{name} would replace the version that a KMIP client uses", name=name)


def _revive(state: State, command: RecoverVersions, primary: int) -> KeyRecord:
    """Returns the record for a key that the cluster no longer has, with the backup's settings but disabled.

    The key's next version gets a higher number than any that the backup or the key's tombstone knows, so that no
    number is given to other material.
    """
    tombstone = state.tombstones.pop(command.key_id, None)
    highest = max(command.key.version_count, tombstone.version_count if tombstone else 0)
    return replace(
        command.key,
        primary=primary,
        version_count=highest if highest >= state.first_version else primary,
        disabled=True,
        deactivate_ms=state.time_ms,
        staged=0,
        next_rotation_ms=0,
        run_starts=UNSET,
        requested_ms=UNSET,
        staged_automatically=UNSET,
        step_ms=UNSET,
        own_minimum=UNSET,
        purge_ms=UNSET,
    )


def _reserve(number: int) -> VersionRecord:
    """Returns a destroyed placeholder for a key's highest version, for when that version is not recovered."""
    return VersionRecord(number, VersionState.DESTROYED, Grade.PQC, 0, b"", b"", 0, 0, reason="not recovered")
