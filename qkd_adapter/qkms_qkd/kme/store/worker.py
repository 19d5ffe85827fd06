"""The one thread on which a KME uses its database, so that disk syncs do not stall the listeners; and its clock.

Calls run one after another in the order they were made, so each method of the stores is atomic.
"""

import asyncio
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from qkms_qkd.kme.store.database import Database


class Worker:
    """Runs store methods on the database's thread. `clock_off_s`: error of the KME's clock (a fault)."""

    def __init__(self, database: Database) -> None:
        self._database = database
        self._thread = ThreadPoolExecutor(max_workers=1, thread_name_prefix="kme-store")
        self.store_id = database.store_id
        self.clock_off_s = 0.0

    def now_s(self) -> float:
        """Unix seconds by the KME's clock."""
        return time.time() + self.clock_off_s

    async def run[**Arguments, Result](
        self,
        method: Callable[Arguments, Result],
        *arguments: Arguments.args,
        **named: Arguments.kwargs,
    ) -> Result:
        """Runs `method(*arguments, **named)` and returns its result."""
        loop = asyncio.get_running_loop()
        return await loop.run_in_executor(self._thread, lambda: method(*arguments, **named))

    async def scrub(self) -> None:
        """Removes deleted keys from the write-ahead log."""
        await self.run(self._database.scrub)

    async def close(self) -> None:
        """Finishes pending calls and closes the database."""
        await self.run(self._database.close)
        self._thread.shutdown()
