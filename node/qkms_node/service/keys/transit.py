"""Use cases for keys as Vault's transit engine manages them.

In Vault, every change of a key responds with the key. So these return a `KeyView`, which has only as much as the
caller may read: a change must not fail, after it took effect, for lack of permission to show it.
"""

from dataclasses import dataclass
from itertools import islice

from msgspec import UNSET
from msgspec.structs import replace

from qkms_node.access.guard import Guard
from qkms_node.errors import QkmsError
from qkms_node.keys.algorithms import ALGORITHMS
from qkms_node.ledger.commands import CreateKey, Request, RotateKey
from qkms_node.ledger.keys.numbers import iterate_numbers
from qkms_node.ledger.keys.records import KeyRecord, TransitRecord
from qkms_node.ledger.keys.transitions import DECRYPTS
from qkms_node.ledger.members.cluster_version import INTEGRATIONS, cluster_version
from qkms_node.service.access.authorization import admit
from qkms_node.service.keys.key_material import Materials
from qkms_node.service.keys.lifecycle import Keys
from qkms_node.service.ledger.freshness import LINEARIZABLE, Freshness
from qkms_node.service.ledger.proposer import Proposer
from qkms_node.service.ledger.store import LedgerStore

PAGE = 1_000
ROTATION_ATTEMPTS = 20

_BEFORE_INTEGRATIONS = {"RSA_3072": "RSA_3072_PSS_SHA256", "RSA_4096": "RSA_4096_PSS_SHA256"}


@dataclass(frozen=True)
class VersionView:
    """A version that decrypts or verifies."""

    number: int
    create_ms: int


@dataclass(frozen=True)
class KeyView:
    """A key and one page of its usable versions. `after`: the number to continue from; 0 on the last page.

    `versions` is None if the caller may not read them.
    """

    key: KeyRecord
    versions: list[VersionView] | None
    after: int = 0
    may_read_public_keys: bool = True

    @property
    def settings(self) -> TransitRecord:
        """Vault's settings; of a key that has none, their closest equivalent."""
        return self.key.transit or TransitRecord(derived="context" in (self.key.required_context or ()))

    def supports(self, operation: str) -> bool:
        """Whether the key's algorithm has one of `Scheme.operations`."""
        return operation in ALGORITHMS[self.key.algorithm].operations


class TransitKeys:
    """Creates, shows and changes keys. Methods raise QkmsError."""

    def __init__(
        self,
        guard: Guard,
        store: LedgerStore,
        proposer: Proposer,
        freshness: Freshness,
        materials: Materials,
        keys: Keys,
    ) -> None:
        self._guard = guard
        self._store = store
        self._proposer = proposer
        self._freshness = freshness
        self._materials = materials
        self._keys = keys

    async def create(self, command: CreateKey) -> KeyView | None:
        """Creates a key unless it exists. Returns None for one that exists and that the caller may not read."""
        principal = command.request.principal
        if not await self._has_integrations():
            command = _downgrade(command)
        try:
            key = (await self._keys.create(command)).key
        except QkmsError as error:
            with self._store.view() as state:
                key = state.keys.get(command.key_id)
            if error.code != "KEY_EXISTS" or key is None:
                raise
            if not self._guard.allows(principal, "keys.get", key.key_id):
                return None
        return self._show_changed(principal, key)

    async def describe(self, principal: str, key_id: str, after: int) -> KeyView:
        """Returns a key with its versions above `after`."""
        return self._view(await self._keys.get(principal, key_id, LINEARIZABLE), after)

    async def rotate(self, request: Request, key_id: str) -> KeyView:
        """Adds a version after whichever is the primary one."""
        await admit(self._guard, self._freshness, LINEARIZABLE, request.principal, "keys.rotate", key_id)

        async def propose() -> RotateKey:
            with self._store.view() as state:
                key = state.key(key_id)
            if not key.primary:
                raise QkmsError("NO_PRIMARY_VERSION", f"keys/{key_id} has no version yet; stage or import one")
            new = await self._materials.generate(request.principal, key_id, key.algorithm)
            return RotateKey(request, key_id, key.primary, new)

        for _ in range(ROTATION_ATTEMPTS):
            try:
                return self._show_changed(request.principal, (await self._materials.submit(propose)).key)
            except QkmsError as error:
                if error.code != "VERSION_CONFLICT":
                    raise
        raise QkmsError("VERSION_CONFLICT", f"keys/{key_id} was rotated by others at every attempt; retry")

    async def _has_integrations(self) -> bool:
        with self._store.view() as state:
            if cluster_version(state) >= INTEGRATIONS:
                return True
        await self._freshness.ensure(LINEARIZABLE)
        with self._store.view() as state:
            return cluster_version(state) >= INTEGRATIONS

    def _show_changed(self, principal: str, key: KeyRecord | None) -> KeyView:
        assert key is not None
        if not self._guard.allows(principal, "keys.get", key.key_id):
            return KeyView(key, None)
        view = self._view(key, 0)
        return KeyView(
            key, view.versions, view.after, self._guard.allows(principal, "crypto.public_key", key.key_id)
        )

    def _view(self, key: KeyRecord, after: int) -> KeyView:
        with self._store.view() as state:
            numbers = list(islice(iterate_numbers(state, key.key_id, max(after, key.min_decrypt - 1)), PAGE))
            versions = [state.versions[key.key_id, n] for n in numbers if n <= key.version_count]
        usable = [VersionView(each.version, each.create_ms) for each in versions if each.state in DECRYPTS]
        return KeyView(key, usable, numbers[-1] if len(numbers) == PAGE else 0)


def _downgrade(command: CreateKey) -> CreateKey:
    """The key as earlier releases create it, if they can. Otherwise the proposer refuses the command."""
    settings = command.transit or TransitRecord()
    if settings.key_size == 32:
        settings = replace(settings, key_size=0)
    if settings != TransitRecord(derived=bool(command.required_context)):
        return command
    return replace(
        command, transit=UNSET, algorithm=_BEFORE_INTEGRATIONS.get(command.algorithm, command.algorithm)
    )
