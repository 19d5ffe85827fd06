"""Finds the key version that a call may use, and opens its material.

`ledger.usage` decides on every call; the cache of opened versions only saves unwrapping. This cache is the only
place where version material stays in memory. It wipes versions that must no longer be used (suspended, destroyed),
that were rewrapped, or that are evicted, and all of them at the end.
"""

from collections import OrderedDict
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Generic, TypeVar

from qkms_node.errors import InvalidField, QkmsError
from qkms_node.keys.algorithms import ALGORITHMS
from qkms_node.keys.scheme import Scheme
from qkms_node.keys.secret import VersionSecret
from qkms_node.keys.version import VersionBinding, check_version, unwrap_version
from qkms_node.ledger.key_records import KeyRecord, VersionRecord, VersionState
from qkms_node.ledger.transitions import DECRYPTS
from qkms_node.ledger.usage import Use, version_for
from qkms_node.service.freshness import LINEARIZABLE, STALE_OK, Freshness, Level, Wanted
from qkms_node.service.ledger_store import LedgerStore
from qkms_node.service.root_store.roots import RootStore
from qkms_node.telemetry.state import CacheUse

CACHED_VERSIONS = 1_024

S = TypeVar("S", bound=Scheme)
S_co = TypeVar("S_co", bound=Scheme, covariant=True)


@dataclass(frozen=True)
class Usable(Generic[S_co]):
    """A version that may be used. `material` belongs to the cache: do not keep it beyond the next await."""

    key: KeyRecord
    version: VersionRecord
    scheme: S_co
    material: VersionSecret


class Versions:
    """Finds and opens the versions that calls use."""

    def __init__(self, store: LedgerStore, roots: RootStore, freshness: Freshness) -> None:
        self._store = store
        self._roots = roots
        self._freshness = freshness
        self._opened: OrderedDict[tuple[str, int, bytes], VersionSecret] = OrderedDict()
        self._hits = self._misses = 0

    def cache_use(self) -> CacheUse:
        """Cache statistics since the start."""
        return CacheUse(self._hits, self._misses, len(self._opened))

    async def fresh(self, key_id: str, wanted: Wanted | None) -> Wanted:
        """Waits until the ledger is as fresh as requested; returns the consistency that was satisfied.

        The key's own staleness bound always applies, even if the caller would accept more. A revoked version
        therefore stops being used everywhere within that time, even during a partition.
        """
        with self._store.view() as state:
            known = state.keys.get(key_id)
        if known is None:
            # Only a linearizable read can tell that the key does not exist. If it appears, its bound applies.
            wanted = await self._freshness.ensure(wanted or LINEARIZABLE)
            with self._store.view() as state:
                known = state.keys.get(key_id)
            if known is None or wanted.level is Level.LINEARIZABLE:
                return wanted
        return await self._freshness.ensure_bounded(wanted or STALE_OK, known.max_staleness_ms)

    def scheme(self, key_id: str, family: Mapping[str, S], operation: str) -> S:
        """Returns the key's algorithm as one of `family`, the algorithms that support `operation`.

        Raises QkmsError KEY_NOT_FOUND, ALGORITHM_UNSUITABLE.
        """
        with self._store.view() as state:
            algorithm = state.key(key_id).algorithm
        scheme = family.get(algorithm)
        if scheme is None:
            operations = ", ".join(ALGORITHMS[algorithm].operations)
            raise QkmsError(
                "ALGORITHM_UNSUITABLE",
                f"keys/{key_id} has algorithm {algorithm}, which cannot {operation}; it supports: {operations}",
                algorithm=algorithm,
                operation=operation,
                operations=operations,
            )
        return scheme

    def max_staleness_ms(self, key_id: str) -> int:
        """Returns the key's bound on staleness; 0 if the key is unknown here."""
        with self._store.view() as state:
            key = state.keys.get(key_id)
        return key.max_staleness_ms if key else 0

    def may_reuse_numbers(self) -> bool:
        """Whether the ledger comes from a backup, so that a name and number may once have meant other material."""
        with self._store.view() as state:
            return any(restore.finished for restore in state.restores.values())

    def grade(self, key_id: str, number: int = 0) -> int:
        """Returns the grade of a version, `number` 0: the primary one; 0 if there is no such version here."""
        with self._store.view() as state:
            key = state.keys.get(key_id)
            version = state.versions.get((key_id, number or key.primary)) if key else None
        return int(version.grade) if version else 0

    def primary_number(self, key_id: str) -> int:
        """Returns the number of the primary version. Raises QkmsError, such as KEY_NOT_FOUND."""
        with self._store.view() as state:
            return version_for(state, key_id, None, Use.PROCESS)[1].version

    def primary(self, key_id: str, family: Mapping[str, S], operation: str) -> Usable[S]:
        """Returns the primary version, for encrypting, signing and the like. Raises QkmsError."""
        return self._usable(key_id, None, self.scheme(key_id, family, operation), Use.PROTECT)

    async def expected(self, key_id: str, number: int, family: Mapping[str, S], operation: str) -> Usable[S]:
        """Like `primary`, but the version must be `number` unless that is 0. Raises QkmsError."""
        if number:
            await self._heard_of(key_id, number)
        return self._usable(key_id, number or None, self.scheme(key_id, family, operation), Use.PROTECT)

    async def numbered(self, key_id: str, number: int, family: Mapping[str, S], operation: str) -> Usable[S]:
        """Returns the version that the caller names, for decrypting, verifying and the like. Raises QkmsError."""
        scheme = self.scheme(key_id, family, operation)
        if not number:
            raise InvalidField("version", "is required: pass the version returned when the data was protected")
        await self._heard_of(key_id, number)
        return self._usable(key_id, number, scheme, Use.PROCESS)

    def at_once(self, key_id: str, number: int, family: Mapping[str, S]) -> Usable[S] | None:
        """Like `primary` (`number` 0) or `numbered`; None if that needs a wait, or for another algorithm."""
        with self._store.view() as state:
            scheme = family.get(state.key(key_id).algorithm)
            version = state.versions.get((key_id, number)) if number else None
        if scheme is None or (number and (version is None or version.state is VersionState.PRE_ACTIVATION)):
            return None
        return self._usable(key_id, number or None, scheme, Use.PROCESS if number else Use.PROTECT)

    def sweep(self) -> None:
        """Wipes cached versions that the ledger has deleted or rewrapped, or that must no longer be used."""
        with self._store.view() as state:
            gone = [
                cached
                for cached in self._opened
                if (version := state.versions.get(cached[:2])) is None
                or version.wrapped != cached[2]
                or version.state not in DECRYPTS
            ]
        for cached in gone:
            self._opened.pop(cached).wipe()

    def wipe(self) -> None:
        """Wipes every cached key version."""
        while self._opened:
            self._opened.popitem()[1].wipe()

    async def _heard_of(self, key_id: str, number: int) -> None:
        """Catches up with the ledger if the version is unknown here or still staged: the caller must have
        learned of it from a node that is ahead of this one. Raises QkmsError NO_QUORUM."""
        with self._store.view() as state:
            version = state.versions.get((key_id, number))
        if version is None or version.state is VersionState.PRE_ACTIVATION:
            await self._freshness.ensure(LINEARIZABLE)

    def _usable(self, key_id: str, number: int | None, scheme: S, use: Use) -> Usable[S]:
        with self._store.view() as state:
            key, version = version_for(state, key_id, number, use)
            root = state.roots.get(version.epoch)
        cached = (key_id, version.version, version.wrapped)
        material = self._opened.get(cached)
        if material is not None:
            self._hits += 1
        else:
            self._misses += 1
            assert root is not None
            bound = VersionBinding(key_id, version.version, key.algorithm, version.epoch)
            material = unwrap_version(self._roots.kek(root), version.wrapped, bound)
            check_version(material, key_id, version.version, version.public_key, version.check_value)
            self._opened[cached] = material
            if len(self._opened) > CACHED_VERSIONS:
                self._opened.popitem(last=False)[1].wipe()
        self._opened.move_to_end(cached)
        return Usable(key, version, scheme, material)
