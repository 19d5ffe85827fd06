"""Tells the operator what recovery keys and backups have exposed, and how to regain the protection of QKD."""

import asyncio
from collections.abc import Mapping
from dataclasses import dataclass
from itertools import takewhile

import msgspec

from qkms.findings import Report, join_with_and, report_all
from qkms.plurals import count_of, pluralise
from qkms.sentences import Text
from qkms_node.access.guard import Guard
from qkms_node.keys.grade import Grade
from qkms_node.ledger.keys.records import KeyRecord, VersionRecord
from qkms_node.ledger.records import EventType
from qkms_node.ledger.roots import exposure
from qkms_node.ledger.roots.protection_grade import find_protection_grade
from qkms_node.ledger.roots.records import RootRecord
from qkms_node.ledger.state import State
from qkms_node.ledger.store.tables import Captured
from qkms_node.service.ledger.store import LedgerStore

EXPOSED = "root-exposed"
MAX_LISTED = 1_000
MAX_NAMED = 5


@dataclass(frozen=True)
class ExposureView:
    """See the message Exposure. `hints` has the findings that do not count as warnings."""

    epoch: int
    key_count: int
    key_ids: list[str]
    warnings: list[Report]
    hints: tuple[Report, ...] = ()


class ExposureReport:
    """Finds the keys that need a rotation because their root was exposed.

    It searches the ledger once for each exposure, and again when a deleted key from that time is recovered.
    """

    def __init__(self, guard: Guard, store: LedgerStore) -> None:
        self._guard = guard
        self._store = store
        self._searched = (0, 0)
        """The history, and the time at which its last exposure ended."""
        self._revision = 0
        """The revision up to which recovered keys have been added to the list."""
        self._key_ids: list[str] = []

    async def search(self) -> None:
        """Finds the keys from the time of the exposed roots, once a later root is active."""
        with self._store.view() as state:
            end_ms = _find_end_ms(state)
            revision = state.revision
            searched = state.history_id, end_ms
            if not end_ms or (
                self._searched == searched and not _may_have_returned(state, self._revision, end_ms)
            ):
                self._revision = revision
                return
            keys = state.keys.capture()
            versions = state.versions.capture()
            roots = dict(state.roots.items())
        # In a thread: scanning a large ledger must not block calls.
        self._key_ids = await asyncio.to_thread(_find_keys, keys, versions, roots, end_ms)
        self._searched = searched
        self._revision = revision

    def report(self, principal: str) -> ExposureView:
        """Names only keys that the principal may get; none without a principal."""
        with self._store.view() as state:
            epoch = exposure.find_exposed_epoch(state)
            end_ms = _find_end_ms(state)
            warnings = list_warnings(state)
            if not end_ms:
                return ExposureView(epoch, 0, [], warnings)
            if self._searched != (state.history_id, end_ms):
                text = f"this node still searches for keys that were exposed with the roots up to epoch {epoch}"
                return ExposureView(epoch, 0, [], warnings, (Report("keys-exposure-unknown", text),))
            first = [key_id for key_id in self._key_ids[:MAX_LISTED] if _needs_rotation(state, key_id, end_ms)]
        self._key_ids[:MAX_LISTED] = first
        shown = [key_id for key_id in first if principal and self._guard.allows(principal, "keys.get", key_id)]
        if self._key_ids:
            warnings.append(Report("keys-exposed", describe_keys(epoch, len(self._key_ids), shown)))
        return ExposureView(epoch, len(self._key_ids), shown, warnings)


def list_warnings(state: State) -> list[Report]:
    """Why the recovery key must be replaced, or the root rotated."""
    recovery = exposure.get_recovery(state)
    roots = exposure.list_qkd_roots(state)
    if removed := exposure.get_exposure(state).removed_set:
        return report_all(
            "recovery-interrupted",
            Text(
                f"recovery set {removed} was removed, and its replacement has not finished. No shares can recover "
                "the root, and no backup is scheduled",
                f"run `qkms recovery init --replace {removed} --out-dir DIR`",
            ),
        )
    if not roots or not exposure.is_recorded(state):
        return []
    lost = f"QKD does not protect root epoch {roots[-1].epoch}"
    if recovery is None:
        cause = "a copy of it was encrypted without QKD, for a backup or an earlier recovery key"
        remedy = "use clients of 0.4.0 or later for backups, and run `qkms root rotate`"
        return (
            [] if exposure.find_safe_epoch(state) else [Report(EXPOSED, Text(f"{lost}, because {cause}", remedy))]
        )
    remedy = (
        f"run `qkms recovery init --replace {recovery.set_id} --out-dir DIR` with a profile for the site that you "
        "are in"
    )
    if not recovery.secret:
        cause = f"recovery set {recovery.set_id} has no recovery secret"
        return [Report(EXPOSED, Text(f"{lost} or later ones, because {cause}", remedy))]
    if not exposure.has_safe_secret(state):
        cause = f"a client before 0.4.0 has exposed the secret of recovery set {recovery.set_id}"
        text = f"{lost} or later ones, because {cause} (expose_roots in the audit log)"
        return [Report(EXPOSED, Text(text, f"upgrade that client, and {remedy}"))]
    if exposure.has_used_secret(state):
        text = (
            f"the secret of recovery set {recovery.set_id} may be known outside the cluster, after a restore, a "
            "change of members or sites, or a replacement without a new root"
        )
        return [Report("recovery-secret-known", Text(text, remedy))]
    return []


def describe_keys(epoch: int, count: int, key_ids: list[str]) -> str:
    """The warning about `count` keys that need a rotation."""
    names = [f"keys/{key_id}" for key_id in key_ids[:MAX_NAMED]]
    if count > len(names):
        names.append(count_of(count - len(names), "more key" if names else "key"))
    text = (
        f"QKD does not protect the current {pluralise(count, 'version')} of {join_with_and(names)}, because the "
        f"roots up to epoch {epoch} were exposed by a copy without QKD protection"
    )
    return text + (". For the list, run `qkms root show`" if count > len(key_ids[:MAX_NAMED]) else "")


def _find_end_ms(state: State) -> int:
    """When the first root after the exposed ones became active; 0 if none has, or none is exposed."""
    exposed = exposure.find_exposed_epoch(state)
    later = map(state.roots.get, range(exposed + 1, state.last_epoch + 1) if exposed else ())
    return next((root.activate_ms for root in later if root and root.activate_ms), 0)


def _is_exposed(roots: Mapping[int, RootRecord], version: VersionRecord, end_ms: int) -> bool:
    """Whether a version had the protection of QKD, and has lost it through the exposure that ended at `end_ms`.

    A private key never counts, because QKD cannot protect it from an attacker who can break its public key.
    """
    since_ms = version.staging.stage_ms if version.staging else version.create_ms  # an import may be older
    is_from_then = bool(version.wrapped) and since_ms <= end_ms and not version.public_key
    return is_from_then and find_protection_grade(roots, version) is Grade.QKD_PQC


def _needs_rotation(state: State, key_id: str, end_ms: int) -> bool:
    key = state.keys.get(key_id)
    versions = (state.versions.get((key_id, number)) for number in (key.primary, key.staged)) if key else ()
    return any(version and _is_exposed(state.roots, version, end_ms) for version in versions)


def _may_have_returned(state: State, revision: int, end_ms: int) -> bool:
    """Whether an exposed key was recovered after this revision, or the events no longer tell."""
    later = takewhile(lambda event: event.revision > revision, reversed(state.events))
    created = (event.name.removeprefix("keys/") for event in later if event.type is EventType.KEY_CREATED)
    is_unknown = revision < state.revision and state.first_event > revision + 1
    return is_unknown or any(_needs_rotation(state, key_id, end_ms) for key_id in created)


def _find_keys(
    keys: Captured[KeyRecord], versions: Captured[VersionRecord], roots: Mapping[int, RootRecord], end_ms: int
) -> list[str]:
    exposed = {
        msgspec.msgpack.decode(stored, type=tuple[str, int])
        for stored, version in versions
        if _is_exposed(roots, version, end_ms)
    }
    return sorted(
        key.key_id
        for _, key in keys
        if not key.delete_ms and ((key.key_id, key.primary) in exposed or (key.key_id, key.staged) in exposed)
    )
