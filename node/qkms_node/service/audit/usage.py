"""Tells who has used which key at this node, to callers that may know it. Files are read in a thread."""

import asyncio
import sqlite3
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from functools import cache, partial, reduce

import structlog

from qkms_node.access.guard import Guard
from qkms_node.audit.usage_table import Position, Row, UsageTable, Wanted
from qkms_node.errors import QkmsError
from qkms_node.ledger.access.patterns import matches
from qkms_node.service.audit.usage_counter import Coverage, UsageCounter
from qkms_node.service.ledger.store import LedgerStore
from qkms_node.service.work.queue import WorkQueue

log = structlog.get_logger(__name__)

ACTION = "keys.usage"
PERIOD_S = 60.0
PAUSE_S = 0.5
"""The time between two steps through the log, which leaves most of the CPU to calls."""
ROWS_AT_ONCE = 1_000
READS_PER_PAGE = 20
"""A page ends after this many reads, even if the caller may see none of their rows."""
MAX_BUSIEST = 1_000
CLOCK_MARGIN_MS = 60_000


class Usage:
    """The use cases of the usage table. Methods raise QkmsError.

    Args:
        vouch: Returns since when the log of calls can be complete, and why it may not be (`Anchorer.vouch`).
    """

    def __init__(
        self,
        guard: Guard,
        store: LedgerStore,
        counter: UsageCounter,
        work: WorkQueue,
        vouch: Callable[[], Awaitable[tuple[int, str]]],
    ) -> None:
        self._vouch = vouch
        self._guard = guard
        self._store = store
        self._counter = counter
        self._work = work

    async def run(self) -> None:
        """Writes the newest calls to the table, until it is cancelled."""
        while True:
            await asyncio.sleep(PAUSE_S if self._counter.is_behind else PERIOD_S)
            try:
                await asyncio.to_thread(self._counter.read, self._list_removals(), lambda _: None)
            except (OSError, sqlite3.Error) as error:  # the log has the calls for the next attempt
                log.warning("audit.usage_not_written", reason=str(error))

    async def page(
        self, principal: str, wanted: Wanted, after: Position | None, limit: int
    ) -> tuple[list[Row], Position | None, Coverage]:
        """Returns up to `limit` rows that the principal may see, and where to continue unless the list has ended.

        That position may be of a row which the principal must not see.
        """
        self._guard.require(principal, ACTION, wanted.key_id)
        with self._store.view() as state:
            if wanted.version and wanted.key_id in state.keys:
                state.version(wanted.key_id, wanted.version)
        find_start = cache(partial(self._find_start, principal))
        found: list[Row] = []
        coverages = []
        position = after
        for _ in range(READS_PER_PAGE):
            query = partial(UsageTable.select, wanted=wanted, after=position, limit=ROWS_AT_ONCE)
            (rows, position), coverage = await self._read(principal, query)
            coverages.append(coverage)
            found += (
                row for row in rows if (start := find_start(row.key_id)) is not None and row.last_ms >= start
            )
            if len(found) >= limit:
                del found[limit:]
                position = found[-1][:4]
            if len(found) == limit or position is None:
                break
        if wanted.key_id and not found and after is None:  # a misspelt key must not look unused
            with self._store.view() as state:
                if wanted.key_id not in state.tombstones:
                    state.key(wanted.key_id)
        return found, position, await self._add_doubt(reduce(Coverage.intersect, coverages))

    def may_see_all(self, principal: str, prefix: str) -> bool:
        """Whether the principal may see the usage of all keys with this prefix."""
        return self._guard.allows_all(principal, ACTION, prefix)

    async def find_last_uses(self, principal: str, key_ids: Sequence[str]) -> tuple[dict[str, int], Coverage]:
        """Returns the time of the last call, or 0, for each of these keys whose usage the principal may see."""
        self._guard.require(principal, ACTION)
        starts = {each: start for each in key_ids if (start := self._find_start(principal, each)) is not None}
        times, coverage = await self._read(principal, lambda table: table.find_last_uses(list(starts)))
        last = {each: ms if ms >= starts[each] else 0 for each, ms in zip(starts, times, strict=True)}
        return last, await self._add_doubt(coverage)

    async def list_busiest(self, principal: str, method: str) -> tuple[list[tuple[str, str, int, int]], int]:
        """Returns principals and methods with their recent calls and failures, and when that period began."""
        self._guard.require(principal, "audit.query")
        counts, since_ms = await asyncio.to_thread(self._counter.sum_recent)
        callers = {each[:2] for each in counts if matches(method or "*", each[1])}
        found = [(*each, counts[*each, True] + counts[*each, False], counts[*each, False]) for each in callers]
        return sorted(found, key=lambda each: (-each[2], each))[:MAX_BUSIEST], since_ms

    def _find_start(self, principal: str, key_id: str) -> int | None:
        """Returns from which time on the principal may see a key's calls, or None if it may see none.

        Vault's API lets a name be used again. Whoever may see only its own keys must not see the earlier one.
        """
        if self._guard.allows(principal, ACTION, key_id, creator=""):
            return 0
        with self._store.view() as state:
            key = state.keys.get(key_id)
        is_own = key is not None and self._guard.allows(principal, ACTION, key_id, creator=key.creator or "")
        return key.create_ms - CLOCK_MARGIN_MS if key is not None and is_own else None

    def _list_removals(self) -> list[tuple[str, int]]:
        with self._store.view() as state:
            return [(name, each.revision) for name, each in state.former_members.items() if not each.witness]

    async def _add_doubt(self, coverage: Coverage) -> Coverage:
        since_ms, problem = await self._vouch()
        return replace(coverage, since_ms=max(coverage.since_ms, since_ms), problem=coverage.problem or problem)

    async def _read[T](self, principal: str, query: Callable[[UsageTable], T]) -> tuple[T, Coverage]:
        try:
            return await self._work.read(principal, self._counter.read, self._list_removals(), query)
        except (OSError, sqlite3.Error) as error:
            why = f"this node cannot read or write its usage table ({error}); check the disk of its audit folder"
            raise QkmsError("AUDIT_UNAVAILABLE", why) from None
