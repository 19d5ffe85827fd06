"""Brings versions from a backup that `preparation` holds into the running cluster.

This node unwraps each version under the backup's root, verifies its check value, and wraps it under the active
root. The backup's roots never reach the root store or the ledger.
"""

import asyncio
import secrets
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from uuid import UUID, uuid5

from msgspec import UNSET, Struct, msgpack
from msgspec.structs import replace

from qkms.audit import AuditBroken
from qkms.v1 import cluster_pb2 as pb
from qkms_node.access.guard import Guard
from qkms_node.errors import QkmsError
from qkms_node.keys.algorithms import MACS
from qkms_node.keys.errors import CheckValueMismatch, WrapRejected
from qkms_node.keys.hierarchy.root import derive_kek
from qkms_node.keys.hierarchy.version import VersionBinding, check_version, unwrap_version, wrap_version
from qkms_node.ledger.access.quotas import check_recoveries
from qkms_node.ledger.commands import RecoverVersions, Request
from qkms_node.ledger.keys.internal import INTERNAL
from qkms_node.ledger.keys.numbers import first_number, iterate_numbers
from qkms_node.ledger.keys.records import VersionRecord, VersionState
from qkms_node.ledger.keys.recovering import list_taken_names, plan_recovery, resumes_service
from qkms_node.ledger.kmip.labels import is_object
from qkms_node.ledger.kmip.records import Restrictions
from qkms_node.ledger.roots.provenance import provenance_of
from qkms_node.ledger.state import Refusal, State
from qkms_node.service.cluster.versions import ClusterVersions
from qkms_node.service.keys.key_imports import PER_TURN
from qkms_node.service.keys.key_material import Materials
from qkms_node.service.ledger.capacity import Capacity
from qkms_node.service.ledger.freshness import LINEARIZABLE, Freshness
from qkms_node.service.ledger.store import LedgerStore
from qkms_node.service.restore.gate import RestoreGate
from qkms_node.service.restore.preparation import Preparation
from qkms_node.service.restore.upload import OpenedLedger, rejected
from qkms_node.service.root_store.roots import RootStore

ENTRY_BYTES = 128 * 1024
"""Size of the versions in one log entry."""

Wanted = Mapping[str, Sequence[int] | None]
"""By key id, the numbers of its versions; None for all that the backup has."""


class VersionRecovery:
    """Recovers versions for one caller at a time."""

    def __init__(
        self,
        guard: Guard,
        store: LedgerStore,
        roots: RootStore,
        freshness: Freshness,
        versions: ClusterVersions,
        materials: Materials,
        gate: RestoreGate,
        preparation: Preparation,
        capacity: Capacity,
    ) -> None:
        self._guard = guard
        self._store = store
        self._roots = roots
        self._freshness = freshness
        self._versions = versions
        self._materials = materials
        self._gate = gate
        self._capacity = capacity
        self._preparation = preparation
        self._one_at_a_time = asyncio.Lock()
        self._last: tuple[Request, list[pb.RecoveredVersion]] | None = None

    async def recover(
        self,
        request: Request,
        restore_id: str,
        wanted: Wanted,
        *,
        replace_destroyed: bool,
        skip_missing: bool,
        dry_run: bool,
    ) -> list[pb.RecoveredVersion]:
        """Checks every key before it changes the first. Raises QkmsError, Refusal."""
        self._guard.require(request.principal, "backup.restore")
        self._gate.require_open()
        async with self._one_at_a_time:
            await self._freshness.ensure(LINEARIZABLE)
            self._authorize(request.principal, wanted)
            if self._last is not None and self._last[0] == request:  # the backup is gone by now
                return self._last[1]
            source = await self._preparation.open_ledger(request.principal, restore_id)
            wanted = _keep_held(source.state, wanted) if skip_missing else wanted
            try:
                drafts = [_select(source, request, *each, replace_destroyed) for each in sorted(wanted.items())]
                with self._store.view() as state:
                    drafts = [_keep_revocations(state, draft) for draft in drafts]
                results = [each for draft in drafts for each in await self._check(source, draft)]
                with self._store.view() as state:
                    check_recoveries(state, drafts)
                    self._capacity.check_keys(state, sum(not state.is_taken(each.key_id) for each in drafts))
            except (QkmsError, Refusal) as error:
                if error.code != "ROOT_NOT_READY":
                    self._preparation.release(restore_id)
                raise
            for draft in () if dry_run else drafts:
                await self.add(source, draft)
            self._preparation.release(restore_id)
            self._last = request, results
            return results

    async def add(self, source: OpenedLedger, draft: RecoverVersions) -> None:
        """Adds versions that are under the roots of `source`. The caller has authorized that. Raises QkmsError."""
        for part in _split(draft):
            await self._materials.submit(partial(self._wrap, source, part))

    def _authorize(self, principal: str, wanted: Wanted) -> None:
        with self._store.view() as state:
            missing = [key_id for key_id in wanted if key_id not in state.keys]
        for action, key_ids in (("keys.import", wanted), ("keys.create", missing)):
            for key_id in key_ids:
                self._guard.require(principal, action, key_id)

    async def _check(self, source: OpenedLedger, draft: RecoverVersions) -> list[pb.RecoveredVersion]:
        self._versions.check(draft)
        command = await self._wrap(source, draft)
        with self._store.view() as state:
            command = replace(command, epoch=state.active_epoch)  # it is never proposed
            added = {record.version: record for record in plan_recovery(state, command)}
            return [_describe(state, source, command, each, added.get(each.version)) for each in command.versions]

    async def _wrap(self, source: OpenedLedger, draft: RecoverVersions) -> RecoverVersions:
        with self._store.view() as state:
            root = state.active_root()
        wrapped = []
        key_id = draft.key_id
        for count, version in enumerate(draft.versions, start=1):
            old, new = (
                VersionBinding(key_id, version.version, draft.key.algorithm, epoch)
                for epoch in (version.epoch, root.epoch)
            )
            if version.epoch not in source.roots:
                raise rejected(f"the backup lacks root epoch {version.epoch}, which keys/{key_id} needs")
            try:
                with (
                    derive_kek(source.roots[version.epoch], version.epoch) as kek,
                    unwrap_version(kek, version.wrapped, old) as material,
                ):
                    check_version(material, key_id, version.version, version.public_key, version.check_value)
                    adopted = self._materials.adopt(source.state, key_id, version, material)
                    data = wrap_version(self._roots.kek(root), material, new, secrets.token_bytes(12))
            except WrapRejected, CheckValueMismatch:
                raise rejected(f"keys/{key_id}/versions/{version.version} is damaged in the backup") from None
            wrapped.append(replace(adopted, wrapped=data, epoch=root.epoch))
            if count % PER_TURN == 0:
                await asyncio.sleep(0)
        return replace(draft, epoch=root.epoch, versions=tuple(wrapped))


def _list_held(backup: State, key_id: str) -> list[int]:
    """The numbers of the versions of which the backup has material."""
    numbers = iterate_numbers(backup, key_id) if key_id in backup.keys and key_id not in INTERNAL else ()
    return [number for number in numbers if backup.versions[key_id, number].wrapped]


def _keep_held(backup: State, wanted: Wanted) -> Wanted:
    held = {key_id: set(_list_held(backup, key_id)) for key_id in wanted}
    kept = {key_id: sorted(held[key_id].intersection(wanted[key_id] or held[key_id])) for key_id in wanted}
    return {key_id: numbers for key_id, numbers in kept.items() if numbers}


def _select(
    source: OpenedLedger, request: Request, key_id: str, numbers: Sequence[int] | None, replace_destroyed: bool
) -> RecoverVersions:
    """Returns the versions as the backup has them, with the compromises and revocations that it lacks."""
    backup = source.state
    advice = "check the name, or give the backup folder and a version's number, as in KEY/versions/1"
    if key_id not in backup.keys or key_id in INTERNAL:
        raise rejected(f"the backup has no keys/{key_id}; {advice}")
    held = _list_held(backup, key_id)
    if not held or set(numbers or ()) - set(held):
        which = f"version {min(set(numbers) - set(held))}" if numbers else "any version"
        raise rejected(f"the backup has no material of {which} of keys/{key_id}; {advice}")
    marks = {
        each.version: each
        for each in source.records
        if each.method == "compromise_version" and each.resource_id == key_id
    }
    versions = []
    for number in sorted(set(numbers or held)):
        version = backup.versions[key_id, number]
        seen = provenance_of(backup, version)
        if number in marks and not version.compromise_ms:
            version = replace(version, compromise_ms=marks[number].time_ms, reason="compromised after the backup")
        versions.append(replace(version, relayed=seen.relayed, qber=seen.qber))
    chains = tuple((number, chain) for number in held if (chain := backup.chains.get((key_id, number))))
    key = backup.keys[key_id]
    revoked = {*(key.revoked or ()), *_list_revoked(source, key_id)}
    key = replace(key, revoked=tuple(sorted(revoked)) or UNSET)
    return RecoverVersions(request, key, 0, tuple(versions), chains, replace_destroyed)


def _keep_revocations(state: State, draft: RecoverVersions) -> RecoverVersions:
    """Adds the revocations that this cluster had made of a KMIP object's versions before it deleted the key."""
    deleted = state.tombstones.get(draft.key_id)
    key = draft.key
    if deleted is None or deleted.create_ms != key.create_ms or not is_object(deleted):
        return draft
    revoked = {*(key.revoked or ()), *(deleted.revoked or ())}
    if deleted.deactivate_ms:
        revoked.add(deleted.primary)
    return replace(draft, key=replace(key, revoked=tuple(sorted(revoked)) or UNSET))


class _ObjectChange(Struct):
    restrictions: Restrictions = Restrictions()


def _list_revoked(source: OpenedLedger, key_id: str) -> Iterator[int]:
    """Yields the versions that were revoked after the backup."""
    for record in (each for each in source.records if each.resource_id == key_id):
        if record.method == "deactivate_version":
            yield record.version
        elif record.method == "change_object":
            try:
                change = record.read_detail(_ObjectChange) or _ObjectChange()
            except AuditBroken as broken:
                raise QkmsError("AUDIT_BROKEN", f"in the audit log, {broken}; nothing has changed") from None
            if change.restrictions.is_deactivated(max(each.time_ms for each in source.records) / 1000):
                yield first_number(source.state, key_id)


def _split(draft: RecoverVersions) -> Iterator[RecoverVersions]:
    """Yields a command for each log entry. The highest versions come first, because a missing key gets those."""
    chains = dict(draft.chains)
    left = list(draft.versions)
    while left:
        part: list[VersionRecord] = []
        size = 0
        while left and size < ENTRY_BYTES:
            part.insert(0, left.pop())
            size += len(msgpack.encode(part[0])) + len(chains.get(part[0].version, ""))
        request_id = str(uuid5(UUID(draft.request.request_id), f"{draft.key_id}/{part[0].version}"))
        own = tuple((each.version, chains[each.version]) for each in part if each.version in chains)
        yield replace(
            draft, request=replace(draft.request, request_id=request_id), versions=tuple(part), chains=own
        )


def _describe(
    state: State, source: OpenedLedger, command: RecoverVersions, saved: VersionRecord, added: VersionRecord | None
) -> pb.RecoveredVersion:
    key_id = command.key_id
    number = saved.version
    version = added or state.versions[key_id, number]
    key = state.keys.get(key_id)
    notes = []
    if saved.compromise_ms and not version.compromise_ms:
        notes.append(f"the backup has it as compromised: run `qkms keys compromise {key_id} {number}`")
    if version.state is VersionState.DESTROY_SCHEDULED:
        notes.append(f"`qkms keys restore {key_id} {number}` cancels its destruction")
    if added and key is None:
        notes.append("its key comes back disabled")
    is_deactivated = False
    if added and not added.compromise_ms and is_object(key or command.key):
        record = (key or command.key).kmip
        is_ended = record and record.restrictions.is_deactivated(state.time_ms / 1000)
        is_deactivated = bool(is_ended) or not resumes_service(state, command, number)
        if not is_deactivated:
            notes.append("once enabled, KMIP clients get it as it was in the backup")
        else:
            notes.append(
                "KMIP clients get it as Deactivated: it only decrypts, so let them rotate to a new object"
            )
    if added and (taken := list_taken_names(state, key or command.key)):
        notes.append(f"it loses the name {taken[0]!r}, which another object has now")
    if added and key and key.allow_older_versions and key.algorithm in MACS and number >= key.min_encrypt:
        remedy = "enable it" if version.state is VersionState.SUSPENDED else "raise min_encrypt_version above it"
        notes.append(f"searches with all versions of the key fail until you {remedy}")
    if added and number < (key or command.key).min_decrypt:
        notes.append("it is below the key's min_decrypt_version")
    name = f"keys/{key_id}/versions/{number}"
    for each in source.of_clones:
        if each.resource == name and each.method in ("compromise_version", "deactivate_version"):
            notes.append(f"another branch in the folder has had {each.method}: repeat it, unless that is a clone")
    return pb.RecoveredVersion(
        name=name, state=version.state.name, added=bool(added), note="; ".join(notes), deactivated=is_deactivated
    )
