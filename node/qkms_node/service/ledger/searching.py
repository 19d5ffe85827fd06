"""Searches large tables of the ledger in parts, so that no call waits for the whole search, and pauses afterwards.

Background work looks for records that need it again and again. With 100,000 that cannot be dealt with, such as
disabled keys whose rotation is due, it would otherwise take the node's whole time.
"""

import asyncio
import time
from collections.abc import Callable, Iterable
from typing import Any

from qkms_node.ledger.state import State
from qkms_node.ledger.store.tables import SHARDS, Table
from qkms_node.service.ledger.store import LedgerStore

SMALL = 512
"""Tables up to this size are searched in one part."""
PART = 16
"""Number of shards in a part."""
FREE_S = 0.01
SHARE = 0.05
"""Share of the time that searches may take beyond the first FREE_S of each."""


class Search:
    """Runs the searches of one background loop, and decides how long the loop pauses between them.

    Args:
        now_s: A monotonic clock.
        spent_s: Returns the CPU time of this thread, which measures the cost of a search. Unlike elapsed time, it
            does not grow while the process is suspended.
    """

    def __init__(
        self, store: LedgerStore, now_s: Callable[[], float], spent_s: Callable[[], float] = time.thread_time
    ) -> None:
        self._store = store
        self._now_s = now_s
        self._spent_s = spent_s
        self._next_s = float("-inf")

    @property
    def rests(self) -> bool:
        """Whether it is too early to search again."""
        return self._now_s() < self._next_s

    async def run[K, T](
        self,
        table: Callable[[State], Table[K, Any]],
        visit: Callable[[State, Iterable[K]], Iterable[T]],
        limit: int,
    ) -> list[T]:
        """Returns what `visit` finds among the keys of `table`, until there are `limit`."""
        found: list[T] = []
        took = 0.0
        with self._store.view() as state:
            step = SHARDS if len(table(state)) <= SMALL else PART
        for first in range(0, SHARDS, step):
            begun = self._spent_s()
            with self._store.view() as state:
                rows = table(state)
                found += visit(state, [key for number in range(first, first + step) for key in rows.shard(number)])
            took += self._spent_s() - begun
            if len(found) >= limit:
                break
            await asyncio.sleep(0)
        self._next_s = max(self._next_s, self._now_s() + max(0.0, took - FREE_S) / SHARE)
        return found[:limit]
