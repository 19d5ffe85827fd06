"""The cluster's long-lived wrapping keys, to which callers wrap a key that does not exist here yet.

Each is a key in the ledger, created on first use. So it is the same at every node, and is rewrapped and backed
up like any other. Its id is not a valid one, so no request can name it. Operators cannot rotate it either, so its
first use after the removal of a member, or after a restore, does.
"""

import asyncio
import uuid

from cryptography.hazmat.primitives.hashes import HashAlgorithm
from msgspec.structs import replace

from qkms.crypto.wrapping import OAEP_HASHES, Method, WrappingPrivateKey
from qkms_node.access.guard import Guard
from qkms_node.errors import QkmsError
from qkms_node.keys.secret import VersionSecret
from qkms_node.ledger.commands import CreateKey, RotateKey
from qkms_node.ledger.keys.internal import WRAPPING_ML_KEM, WRAPPING_RSA, is_exposed
from qkms_node.service.access.authorization import admit
from qkms_node.service.keys.import_export import UNWRAP_MS
from qkms_node.service.keys.key_material import Materials
from qkms_node.service.ledger.freshness import LINEARIZABLE, Freshness
from qkms_node.service.ledger.proposer import make_request
from qkms_node.service.ledger.store import LedgerStore
from qkms_node.service.work.queue import WorkQueue

PRINCIPAL = "qkms:wrapping-keys"
KEY_IDS = {Method.MLKEM768_AES_KWP: WRAPPING_ML_KEM, Method.RSA_OAEP_SHA256_AES_KWP: WRAPPING_RSA}
_ALGORITHMS = {Method.MLKEM768_AES_KWP: "ML_KEM_768", Method.RSA_OAEP_SHA256_AES_KWP: "RSA_4096_OAEP_SHA256"}


class WrappingKeys:
    """Shows the public halves, and unwraps with the private ones. Methods raise QkmsError."""

    def __init__(
        self, guard: Guard, store: LedgerStore, freshness: Freshness, materials: Materials, work: WorkQueue
    ) -> None:
        self._guard = guard
        self._store = store
        self._freshness = freshness
        self._materials = materials
        self._work = work
        self._creating = {method: asyncio.Lock() for method in KEY_IDS}

    async def get_public(self, principal: str, key_id: str, method: Method) -> bytes:
        """Returns the public key to a principal that may import `key_id`; if that is empty, some key."""
        await admit(self._guard, self._freshness, LINEARIZABLE, principal, "keys.import", key_id)
        async with self._creating[method]:
            if not self._is_usable(method):
                await self._renew(principal, method)
        with self._open(method) as material:
            return _load(method, material).public

    async def unwrap(
        self, principal: str, key_id: str, method: Method, wrapped: bytes, digest: HashAlgorithm | None = None
    ) -> bytes:
        """Unwraps what was wrapped for `key_id`. Secret. Raises WrappingRejected too."""
        await admit(self._guard, self._freshness, LINEARIZABLE, principal, "keys.import", key_id)
        if not self._is_usable(method):
            raise QkmsError(
                "WRAPPING_REJECTED", "the material was wrapped to another key; get this cluster's wrapping key"
            )
        with self._open(method) as material:
            private = _load(method, material)
        digest = digest or OAEP_HASHES["SHA256"]
        return await self._work.run(principal, UNWRAP_MS, private.unwrap, wrapped, f"keys/{key_id}", digest)

    def _is_usable(self, method: Method) -> bool:
        with self._store.view() as state:
            key = state.keys.get(KEY_IDS[method])
            return key is not None and not is_exposed(state, key)

    def _open(self, method: Method) -> VersionSecret:
        with self._store.view() as state:
            key = state.keys[KEY_IDS[method]]
            version = state.versions[key.key_id, key.primary]
            root = state.roots[version.epoch]
        return self._materials.open(key, version, root)

    async def _renew(self, principal: str, method: Method) -> None:
        key_id = KEY_IDS[method]
        algorithm = _ALGORITHMS[method]
        request = make_request(str(uuid.uuid4()), PRINCIPAL, "create wrapping key", key_id.encode())
        creation = CreateKey(request, key_id, algorithm, 0, 0, {}, None, deletion_protection=True)
        with self._store.view() as state:
            old = state.keys.get(key_id)

        async def propose() -> CreateKey | RotateKey:
            if old is not None:
                new = await self._materials.generate(principal, key_id, algorithm)
                return RotateKey(request, key_id, old.primary, new)
            return replace(creation, new=await self._materials.generate(principal, key_id, algorithm, creation))

        try:
            await self._materials.submit(propose)
        except QkmsError as error:
            if error.code == "OUTCOME_UNKNOWN":
                raise QkmsError(
                    "NOT_COMMITTED", "the wrapping key is not ready; retry", retry_after_s=0.2
                ) from None
            if error.code not in ("KEY_EXISTS", "VERSION_CONFLICT"):  # another node was faster
                raise


def _load(method: Method, material: VersionSecret) -> WrappingPrivateKey:
    return WrappingPrivateKey.from_bytes(method, bytes(material.reveal()))
