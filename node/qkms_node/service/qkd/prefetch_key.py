"""Manages the key that encrypts prefetched QKD keys on this node's disk. Available while the node is unsealed.

Created at the first start and stored beside the keys, sealed like the root store. If the node's seal no longer
opens it, a new key is created and the keys encrypted under the old one are discarded; they are replaceable. Not
available in seal mode peers, which stores no secret (the configuration is refused).
"""

import asyncio
import secrets
from pathlib import Path

import structlog

from qkms.fs import lookup
from qkms.fs.atomic import replace_durably
from qkms_node.errors import QkmsError
from qkms_node.service.root_store.roots import RootStore
from qkms_node.service.root_store.seals.seal import SealError, SealRejected
from qkms_qkd.prefetch.store import PrefetchError, PrefetchStore

log = structlog.get_logger(__name__)

FOLDER = "prefetch"
FILE_NAME = "key.sealed"
KEY_BYTES = 32
PURPOSE = "prefetch"
PERIOD_S = 0.5
# After a failure of the token or the disk.
PAUSE_S = 5.0


class PrefetchUnlocker:
    """Unlocks `store` when the node is unsealed. Its key is in `data_dir`/prefetch."""

    def __init__(self, store: PrefetchStore, data_dir: Path, roots: RootStore) -> None:
        self._store = store
        self._path = data_dir / FOLDER / FILE_NAME
        self._roots = roots

    async def run(self) -> None:
        """Runs forever."""
        while True:
            pause_s = PERIOD_S
            due = self._store.locked and not self._roots.sealed
            if due:
                try:
                    await self._store.unlock(await self._key())
                except (SealError, PrefetchError, QkmsError, OSError) as error:
                    log.warning("prefetch.locked", error=str(error))
                    pause_s = PAUSE_S
                if self._roots.sealed:  # sealed in the meantime
                    self._store.lock()
            await asyncio.sleep(pause_s)

    def lock(self) -> None:
        """Forgets the key, when the node is sealed."""
        self._store.lock()

    async def _key(self) -> bytes:
        """Loads the stored key, or creates a new one. Raises QkmsError SEALED, SealError, OSError."""
        if (stored := lookup.read_optional(self._path)) is not None:
            try:
                return await self._roots.decrypt_local(stored, PURPOSE)
            except SealRejected as error:
                log.warning("prefetch.key_made_anew", file=str(self._path), reason=str(error))
        self._path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
        key = secrets.token_bytes(KEY_BYTES)
        replace_durably(self._path, await self._roots.encrypt_local(key, PURPOSE))
        return key
