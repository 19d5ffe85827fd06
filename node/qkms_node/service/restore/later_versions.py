"""Collects the versions that the restored keys got later, because services have encrypted data with them. Pure.

They cannot be part of the restore's commit. That would put them under the backup's root, which an intruder may
know. So they stay in this node's memory, and `recovery` adds them once the cluster has a new root. They come back
suspended, because one of them may be the intruder's.

Later keys stay out. The intruder may have chosen their creator, and they would occupy their names for good.
"""

import shlex
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import groupby
from typing import NamedTuple

from msgspec import UNSET, Struct
from msgspec.structs import replace

from qkms_node.keys.secret import RootSecret
from qkms_node.ledger.commands import RecoverVersions, Request
from qkms_node.ledger.keys.discarding import original_id
from qkms_node.ledger.keys.internal import INTERNAL
from qkms_node.ledger.keys.records import KeyRecord, VersionRecord, VersionState
from qkms_node.ledger.kmip.labels import is_object
from qkms_node.ledger.roots.provenance import provenance_of
from qkms_node.ledger.state import State
from qkms_node.service.restore.later import ROTATIONS
from qkms_node.service.restore.replay.findings import Finding, Findings
from qkms_node.service.restore.replay.records import Mutation, Number
from qkms_node.service.restore.upload import OpenedLedger

MAX_NAMES = 1_000
"""The number of keys and versions that one `qkms backup recover` takes."""
_ADD_KEY = ("create_key", "import_key", "recover_versions")
_ENDED = (VersionState.DESTROY_SCHEDULED, VersionState.DESTROYED)

type Place = tuple[str, int]
"""A key's id, and a version's number."""


class _Rotation(Struct):
    version: Number = 0


class _Found(NamedTuple):
    """`source` has nothing but the roots of the version's state."""

    version: VersionRecord
    chain: str
    source: OpenedLedger


@dataclass
class LaterVersions:
    """What the later states of a backup folder have, and the restored state lacks.

    Unless the restore `goes_back` to an earlier time, a later destruction stays in force.
    """

    goes_back: bool = False
    _found: dict[Place, _Found] = field(default_factory=dict)
    _keys: dict[str, KeyRecord] = field(default_factory=dict)
    _compromised: dict[Place, int] = field(default_factory=dict)
    _revoked: set[Place] = field(default_factory=set)
    _left_out: set[Place] = field(default_factory=set)
    """A number of 0 stands for all versions of a key."""
    _unseen: set[Place] = field(default_factory=set)
    _erased: set[str] = field(default_factory=set)
    """The later keys that were erased again."""

    def note(self, own: State, other: State, roots: Mapping[int, RootSecret], *, is_verified: bool) -> None:
        """Takes the versions of a later state. Those of a state that nobody has signed are only named."""
        source = OpenedLedger(State(), dict(roots), [], [])
        source.state.roots.update(other.roots)
        for (holder, number), version in other.versions.items():
            key_id = original_id(holder)
            place = key_id, number
            theirs = other.keys[holder]
            key = own.keys.get(key_id)
            if key_id in INTERNAL or not version.activate_ms:
                continue
            if key is None or key.create_ms != theirs.create_ms:
                if version.wrapped and holder == key_id and theirs.create_ms > own.time_ms:
                    self._left_out.add((key_id, 0))
                    self._erased.update([key_id] if theirs.purge_ms else ())
            elif place not in own.versions and (self.goes_back or version.state not in _ENDED):
                if version.compromise_ms:
                    self._compromised[place] = version.compromise_ms
                if number in (theirs.revoked or ()):
                    self._revoked.add(place)
                if version.wrapped and is_verified:
                    seen = provenance_of(other, version)
                    version = replace(version, relayed=seen.relayed, qber=seen.qber)
                    self._found.setdefault(place, _Found(version, other.chains.get((holder, number), ""), source))
                else:
                    self._left_out.add(place)

    def note_records(self, own: State, later: Iterable[Mutation], seen_ms: int) -> None:
        """Names the versions that no opened state has: they are erased there, or are newer than `seen_ms`."""
        for record in later:
            key_id = record.resource_id
            if not record.resource.startswith("keys/") or key_id in INTERNAL:
                continue
            if key_id in own.keys and record.method in ROTATIONS:
                place = key_id, record.version or (record.read_detail(_Rotation) or _Rotation()).version
                if not (place in own.versions or place in self._found or place in self._left_out):
                    self._unseen.add(place)
            elif record.method == "destroy_version" and (place := (key_id, record.version)) in self._unseen:
                self._unseen.remove(place)  # The status does not ask for it, as if the state had been opened.
                self._left_out.add(place)
            elif record.method in _ADD_KEY and record.time_ms > seen_ms:
                self._left_out.add((key_id, 0))
            elif record.method in ("erase_key", "delete_key"):
                self._erased.add(key_id)
            elif record.method == "restore_key":
                self._erased.discard(key_id)

    def settle(self, own: State, records: Sequence[Mutation], findings: Findings) -> None:
        """Reports the versions that will come back, and tells the operator how to get the others."""
        for record in records:
            if record.method == "compromise_version":
                self._compromised[record.resource_id, record.version] = record.time_ms
            elif record.method == "deactivate_version":
                self._revoked.add((record.resource_id, record.version))
        for key_id, number in list(self._found):
            key = own.keys.get(key_id)
            if key is None:
                del self._found[key_id, number]
            elif key.purge_ms or _serves_compromised(key):
                del self._found[key_id, number]
                self._left_out.add((key_id, number))
            else:
                self._keys[key_id] = key
                self._left_out.discard((key_id, number))
        names = {f"keys/{key_id}/versions/{number}" for key_id, number in self._found}
        findings.lost = [each for each in findings.lost if each.name not in names]
        findings.later_versions = sorted(self._found)
        findings.unseen_versions = sorted(place for place in self._unseen if place[1])
        findings.unapplied += (Finding("keys", text, own.time_ms) for text in self._advise_recovery(own))

    def _advise_recovery(self, own: State) -> Iterator[str]:
        """Keeps erased keys out of the command, because one of them would fail it as a whole."""
        names: dict[bool, list[str]] = {False: [], True: []}
        for key_id, number in sorted(self._left_out | self._unseen):
            is_erased = bool(own.keys[key_id].purge_ms) if key_id in own.keys else key_id in self._erased
            names[is_erased].append(f"{key_id}/versions/{number}" if number else key_id)
        if names[False]:
            command = _quote(["qkms", "backup", "recover", "FOLDER"], names[False])
            yield f"these later keys and versions stay out; bring back those that are yours: {command}"
        if names[True]:
            yield (
                f"these stay out, and their keys were erased later: {_quote([], names[True])}. If an intruder "
                "did that, use `qkms backup recover`: for a version after `qkms keys restore KEY`, and for a key "
                "with --at and a time before its erasure"
            )

    def list_recoveries(self, request: Request) -> Iterator[tuple[OpenedLedger, RecoverVersions]]:
        """Yields the versions of each key, still wrapped under the roots of their source."""
        for (key_id, _), group in groupby(sorted(self._found.items()), lambda x: (x[0][0], id(x[1].source))):
            found = [each for _, each in group]
            versions = tuple(self._mark(key_id, each.version) for each in found)
            revoked = tuple(each.version for each in versions if (key_id, each.version) in self._revoked)
            chains = tuple((each.version.version, each.chain) for each in found if each.chain)
            key = replace(self._keys[key_id], revoked=revoked or UNSET)
            yield found[0].source, RecoverVersions(request, key, 0, versions, chains)

    def _mark(self, key_id: str, version: VersionRecord) -> VersionRecord:
        time_ms = self._compromised.get((key_id, version.version))
        if version.compromise_ms or not time_ms:
            return version
        return replace(version, compromise_ms=time_ms, reason="compromised after the backup")


def _quote(command: list[str], names: list[str]) -> str:
    more = f", and {count} more" if (count := len(names) - MAX_NAMES) > 0 else ""
    return f"`{shlex.join([*command, *names[:MAX_NAMES]])}`{more}"


def _serves_compromised(key: KeyRecord) -> bool:
    """Whether an intruder's version would serve at once, if it came back marked as compromised."""
    return key.allow_compromised_decrypt or is_object(key)
