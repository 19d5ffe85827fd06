"""Generates new key versions: wraps them under the active root epoch, then unwraps and compares them.

A version that cannot be unwrapped, or whose public key does not match its material, is never proposed. Slow keys
are generated in the work queue.
"""

import secrets
from collections import defaultdict

from qkms_node.errors import QkmsError
from qkms_node.keys.algorithms import ALGORITHMS
from qkms_node.keys.errors import CheckValueMismatch
from qkms_node.keys.hierarchy.version import (
    VersionBinding,
    check_value,
    check_version,
    unwrap_version,
    wrap_version,
)
from qkms_node.keys.schemes.scheme import Scheme
from qkms_node.keys.secret import VersionSecret
from qkms_node.ledger.commands import NewVersion
from qkms_node.service.keys.salts import choose_salt
from qkms_node.service.ledger.store import LedgerStore
from qkms_node.service.root_store.roots import RootStore
from qkms_node.service.work.queue import LONG_MS, WorkQueue


class VersionFactory:
    """Generates key material for proposals."""

    def __init__(self, store: LedgerStore, roots: RootStore, work: WorkQueue) -> None:
        self._store = store
        self._roots = roots
        self._work = work
        self._generated: defaultdict[Scheme, list[VersionSecret]] = defaultdict(list)

    async def generate(
        self, principal: str, key_id: str, version: int, algorithm: str, size: int = 0
    ) -> NewVersion:
        """Generates a version, ready to be proposed. Raises QkmsError ROOT_NOT_READY, RESOURCE_EXHAUSTED.

        `size`: the bytes of an HMAC key, if not the algorithm's default.
        """
        scheme = ALGORITHMS[algorithm]
        with (
            VersionSecret(secrets.token_bytes(size))
            if size
            else await self._material(principal, scheme) as material
        ):
            # Look up the root afterwards: generating a key may take longer than an epoch lasts.
            return self.wrap(material, key_id, version, algorithm)

    def wrap_imported(self, material: VersionSecret, key_id: str, version: int, algorithm: str) -> NewVersion:
        """Like `wrap`, for material that a user may have chosen. Gives `material` its salt."""
        public = ALGORITHMS[algorithm].public_key(material)
        with self._store.view() as state:
            material.salt = choose_salt(state, self._roots, material, key_id, version, public)
        return self.wrap(material, key_id, version, algorithm)

    def wrap(self, material: VersionSecret, key_id: str, version: int, algorithm: str) -> NewVersion:
        """Wraps material for a proposal. Raises QkmsError ROOT_NOT_READY."""
        scheme = ALGORITHMS[algorithm]
        with self._store.view() as state:
            root = state.active_root()
        kek = self._roots.kek(root)
        bound = VersionBinding(key_id, version, algorithm, root.epoch)
        public = scheme.public_key(material)
        wrapped = wrap_version(kek, material, bound, nonce=secrets.token_bytes(12))
        check = check_value(material, key_id, version, public)
        with unwrap_version(kek, wrapped, bound) as opened:
            try:
                check_version(opened, key_id, version, scheme.public_key(opened), check)
            except CheckValueMismatch as error:
                raise QkmsError("INTERNAL", f"the new version of keys/{key_id} failed its validation") from error
        return NewVersion(version, root.epoch, wrapped, check, public)

    def wipe(self) -> None:
        """Wipes material generated for callers that have left. Unfinished material wipes itself when it is ready,
        because nothing refers to it any more."""
        while self._generated:
            for material in self._generated.popitem()[1]:
                material.wipe()

    async def _material(self, principal: str, scheme: Scheme) -> VersionSecret:
        cost_ms = scheme.cost_ms("draw")
        if cost_ms < LONG_MS:
            return await self._work.run(principal, cost_ms, scheme.draw, secrets.token_bytes)
        # A key whose caller gave up stays in the list for the next one: on a slow machine, no caller would succeed
        # if each attempt started from scratch.
        while not (generated := self._generated[scheme]):
            await self._work.run(principal, cost_ms, _generate, scheme, generated)
        return generated.pop()


def _generate(scheme: Scheme, generated: list[VersionSecret]) -> None:
    generated.append(scheme.draw(secrets.token_bytes))
