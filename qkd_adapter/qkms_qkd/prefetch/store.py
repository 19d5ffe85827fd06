"""Store of the keys that a node has prefetched, for all its links, on its own thread (see `rows`).

The store is locked until it gets its key, and again after `lock`. While locked it returns and
accepts nothing. It is a cache: rows that cannot be unwrapped with the key are deleted. There is no defence against
an older copy of the whole file. Its keys would be handed out again, but the peer's KME has already handed out
their other half, so nobody shares them.
"""

import asyncio
import sqlite3
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from qkms_qkd.link import QkdKey
from qkms_qkd.prefetch.rows import KeyRows, LinkId
from qkms_qkd.storage import WrappingKey

DATABASE_NAME = "prefetch.sqlite"


class PrefetchError(Exception):
    """The database could not be read or written; the message says why. No key was handed out."""

    code = "PREFETCH_STORE"


class PrefetchStore:
    """The database in `folder`. Methods raise PrefetchError. `clock_s`: Unix seconds."""

    def __init__(self, folder: Path, clock_s: Callable[[], float] = time.time) -> None:
        self._path = folder / DATABASE_NAME
        self.clock_s = clock_s
        self._thread = ThreadPoolExecutor(max_workers=1, thread_name_prefix="prefetch")
        self._rows: KeyRows | None = None
        self._wrapping_key: WrappingKey | None = None
        self._closed = False

    @property
    def locked(self) -> bool:
        """Whether the store is without its key."""
        return self._wrapping_key is None

    async def unlock(self, key: bytes) -> None:
        """Opens the store under this key (32 bytes) and deletes rows that cannot be unwrapped with it."""
        await self._run(self._unlock, WrappingKey(key))

    def lock(self) -> None:
        """Forgets the key at once."""
        self._wrapping_key = None

    async def count(self, link_id: LinkId, bits: int, max_age_s: float) -> int:
        """The number of keys of `bits` that can be taken. Deletes those that are too old."""
        return await self._run(self._count, link_id, bits, max_age_s)

    async def put(self, link_id: LinkId, keys: Sequence[QkdKey], requested_s: float) -> None:
        """Stores keys that were requested at `requested_s` (Unix seconds). On return they survive a crash."""
        await self._run(self._put, link_id, keys, requested_s)

    async def take(self, link_id: LinkId, number: int, bits: int, max_age_s: float) -> list[QkdKey]:
        """Deletes the `number` oldest keys that are not too old and returns them; none if there are fewer.

        Their `age_s` continues from the age that the KME reported, and is None if it reported none.
        """
        taken = await self._run(self._take, link_id, number, bits, max_age_s)
        if not self._closed:
            # The deletion is durable already; the caller need not wait until no file holds the wrapped row.
            self._thread.submit(self._scrub)
        return taken

    async def close(self) -> None:
        """Closes the database; its rows stay."""
        self.lock()
        try:
            await self._run(self._close)
        finally:
            self._closed = True
            self._thread.shutdown()

    async def _run[**Arguments, Result](
        self, method: Callable[Arguments, Result], *arguments: Arguments.args, **named: Arguments.kwargs
    ) -> Result:
        loop = asyncio.get_running_loop()
        if self._closed:
            raise PrefetchError(f"{self._path}: the node is stopping")
        try:
            return await loop.run_in_executor(self._thread, lambda: method(*arguments, **named))
        except (sqlite3.Error, OSError) as error:
            reason = f"{self._path}: {error}; check the disk, or remove the file: it only holds prefetched keys"
            raise PrefetchError(reason) from error

    def _unlock(self, wrapping_key: WrappingKey) -> None:
        if self._rows is None:
            self._rows = KeyRows(self._path, self.clock_s)
        self._rows.discard_unreadable(wrapping_key)
        self._wrapping_key = wrapping_key

    def _count(self, link_id: LinkId, bits: int, max_age_s: float) -> int:
        if self._rows is None or self._wrapping_key is None:
            return 0
        return self._rows.count(link_id, bits, max_age_s)

    def _put(self, link_id: LinkId, keys: Sequence[QkdKey], requested_s: float) -> None:
        wrapping_key = self._wrapping_key
        if self._rows is not None and wrapping_key is not None:
            self._rows.put(link_id, keys, requested_s, wrapping_key)

    def _take(self, link_id: LinkId, number: int, bits: int, max_age_s: float) -> list[QkdKey]:
        wrapping_key = self._wrapping_key
        if self._rows is None or wrapping_key is None:
            return []
        return self._rows.take(link_id, number, bits, max_age_s, wrapping_key)

    def _scrub(self) -> None:
        if self._rows is not None:
            self._rows.scrub()

    def _close(self) -> None:
        if self._rows is not None:
            self._rows.close()
            self._rows = None
