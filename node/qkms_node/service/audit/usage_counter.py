"""Keeps the usage table up to date with the log of calls, and knows since when it is complete.

Normally the table ends where the writer's current tally begins, and that tally is added to it. Otherwise the
records in between are read from the log first: after a start, after a failed write, or because the table is new.

For example, the table has counted up to record 900, the node crashed at record 1,000, and its new tally covers
1,001 to 1,050. Then the records 901 to 1,000 are read. If the budget has already deleted those before 950, the
table keeps its rows, but is complete only since the time of record 950.
"""

import sqlite3
import threading
from collections import Counter, deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import islice

import structlog

from qkms.audit import DISABLED_CODES, AuditBroken, Head, fields_of, head_of
from qkms_node.audit.call_log import CallLog
from qkms_node.audit.records import Fields, decode_fields, decode_intact
from qkms_node.audit.segments import Block, blocks_after
from qkms_node.audit.tally import Tally
from qkms_node.audit.usage_table import Addition, Progress, UsageTable
from qkms_node.service.audit.filters import list_used_keys
from qkms_node.service.audit.reader import CALLS
from qkms_qkd.unreadable import UNREADABLE

log = structlog.get_logger(__name__)

STEP_RECORDS = 50_000
"""About how many records one update reads from the log."""
RECENT_MS = 5 * 60_000
MAX_LOADS = 10_000
"""How many of a tally's busiest callers and methods are kept."""

Loads = Counter[tuple[str, str, bool]]
"""Numbers of calls by principal, method, and whether they have succeeded."""


@dataclass(frozen=True)
class Coverage:
    """Which calls the table has.

    Attributes:
        since_ms: It has every call from this time on, unless there is a `problem`.
        until_ms: The node's time when it was asked.
        removals: When this node first saw that each former member was removed.
    """

    since_ms: int
    until_ms: int
    problem: str = ""
    removals: dict[str, int] = field(default_factory=dict)

    def intersect(self, later: Coverage) -> Coverage:
        """Returns what a result covers that was put together from this read and a later one."""
        since_ms = max(self.since_ms, later.since_ms)
        return Coverage(since_ms, self.until_ms, self.problem or later.problem, later.removals)


class UsageCounter:
    """Owns the table of a node. Every method blocks, and any thread may call it."""

    def __init__(self, calls: CallLog, table: UsageTable, now_ms: Callable[[], int]) -> None:
        self._calls = calls
        self._table = table
        self._now_ms = now_ms
        self._lock = threading.Lock()
        self._recent_lock = threading.Lock()
        self._recent: deque[tuple[int, int, Loads]] = deque()
        self._taken_ms = now_ms()
        self._taken: list[Tally] = []
        self.is_behind = False
        """Whether the last update has left records of the log uncounted."""

    def read[T](self, removals: Iterable[tuple[str, int]], query: Callable[[UsageTable], T]) -> tuple[T, Coverage]:
        """Counts the newest calls, and returns the result of a query. Raises OSError or sqlite3.Error.

        `removals` has the id of each former member, and the revision of its removal.
        """
        with self._lock:
            try:
                return self._read(removals, query)
            except sqlite3.DatabaseError as error:
                if type(error) is not sqlite3.DatabaseError:  # its subclasses do not mean damage
                    raise
                log.error("audit.usage_damaged", reason=str(error))
                self._table.delete()
                return self._read(removals, query)

    def sum_recent(self) -> tuple[Loads, int]:
        """Returns the calls of about the last five minutes, and when that period began. It needs no disk."""
        self._take_tally()
        total: Loads = Counter()
        with self._recent_lock:
            for _, _, by_caller in self._recent:
                total.update(by_caller)
            return total, self._recent[0][0]

    def _read[T](
        self, removals: Iterable[tuple[str, int]], query: Callable[[UsageTable], T]
    ) -> tuple[T, Coverage]:
        until_ms = self._now_ms()
        progress = self._update()
        problem = "it is still counting the calls in its audit log" if self.is_behind else ""
        if self._calls.failure:
            problem = f"its audit log is failing ({self._calls.failure})"
        removed = self._table.note_removals(removals, self._now_ms())
        result = query(self._table)
        self._table.require_progress(progress)
        return result, Coverage(progress.since_ms, until_ms, problem, removed)

    def _take_tally(self) -> None:
        with self._recent_lock:
            tally = self._calls.tallies.take()
            self._taken = [*self._taken[-9:], tally]  # the log replaces those that are dropped
            by_caller: Loads = Counter()
            for (_, principal, method, code), (_, _, number) in tally.counts.items():
                by_caller[principal, method, code in ("OK", "STREAMING")] += number
            now_ms = self._now_ms()
            begun_ms = self._taken_ms
            self._taken_ms = now_ms
            if self._recent and 0 <= now_ms - self._recent[-1][0] < RECENT_MS // 10:  # many queries add no entries
                begun_ms, _, earlier = self._recent.pop()
                by_caller.update(earlier)
            self._recent.append((begun_ms, now_ms, Counter(dict(by_caller.most_common(MAX_LOADS)))))
            while not 0 <= now_ms - self._recent[0][1] < RECENT_MS:
                self._recent.popleft()

    def _update(self) -> Progress:
        """Takes one step, and returns the table's progress."""
        self.is_behind = False
        self._take_tally()
        with self._recent_lock:
            tallies = self._taken
            self._taken = []
        if not self._calls.files.is_open and not tallies[-1].end.length:  # the end of the chain is unknown
            raise OSError(self._calls.failure)
        progress = self._table.read_progress()
        for tally in tallies:
            if progress is None or progress.counted.length < tally.start.length:
                progress = self._count_log(progress, tally.start)
                if progress.counted != tally.start:
                    self.is_behind = True
                    break
            since_ms = max(progress.since_ms, tally.gap_ms)
            if progress.counted != tally.start:  # the log was replaced or rolled back
                since_ms = min((first_ms for first_ms, _, _ in tally.counts.values()), default=self._now_ms())
                since_ms = max(since_ms, tally.gap_ms)
            if progress != Progress(tally.end, since_ms):
                progress = self._table.add(_list_rows(tally), progress, Progress(tally.end, since_ms))
        assert progress is not None
        return progress

    def _count_log(self, progress: Progress | None, end: Head) -> Progress:
        """Counts the next records of the log, at most up to `end`."""
        head = progress.counted if progress else None
        reading = _Reading(Tally(end, end), head)
        number = head.length if head else 0
        last = number + STEP_RECORDS
        for block in blocks_after(self._calls.files.folder, CALLS, number, end.length):
            reading.add(block)
            number = block.number + len(block.texts) - 1
            if reading.head is not None and last <= number < end.length:
                end = reading.head
                break
        # Without a last record that fits, nothing tells which calls are missing.
        gap_ms = reading.tally.gap_ms if reading.head == end else min(self._now_ms(), self._recent[0][0])
        since_ms = max(gap_ms, progress.since_ms if progress else 0)
        return self._table.add(_list_rows(reading.tally), progress, Progress(end, since_ms))


@dataclass
class _Reading:
    """Counts records from the files. `head` is that of the last one, or None if it was damaged."""

    tally: Tally
    head: Head | None

    def add(self, block: Block) -> None:
        """Counts the intact records of a block. The first one after a break moves the tally's `gap_ms`."""
        index = 0
        while index < len(block.texts):
            if self.head is not None:
                begun = index
                for fields in decode_intact(self.head, islice(block.texts, index, None)):
                    self._count(fields, block.texts[index])
                    index += 1
                if index > begun:
                    self.head = head_of(block.texts[index - 1])
                    continue
            line = block.texts[index]
            self.head = None
            with suppress(AuditBroken, *UNREADABLE):
                fields = decode_fields(line)
                if fields.n == block.number + index:
                    self.head = head_of(line)
                    self._count(fields, line)
                    self.tally.gap_ms = max(self.tally.gap_ms, fields.time_ms)
            index += 1

    def _count(self, fields: Fields, line: bytes) -> None:
        versions = fields.versions
        if fields.method == "audit/resumed" and fields_of(line).get("lost"):
            self.tally.gap_ms = max(self.tally.gap_ms, fields.time_ms)
        if versions is None and fields.code in ("OK", *DISABLED_CODES):  # so the key exists
            versions = tuple(f"keys/{key_id}/versions/0" for key_id in list_used_keys(fields))
        if versions:
            record = {"time_ms": fields.time_ms, "versions": versions, "principal": fields.principal}
            record |= {"method": fields.method, "code": fields.code, "decisions": fields.decisions}
            self.tally.add(record | {"count": fields.count})


def _list_rows(tally: Tally) -> Iterator[Addition]:
    """Leaves out denied calls, so that nobody can add rows for a key that is not theirs to use."""
    for (versions, principal, method, code), (first_ms, last_ms, calls) in tally.counts.items():
        if code == "PERMISSION_DENIED":
            continue
        failed = 0 if code == "OK" else calls
        for name in versions:
            key_id, _, number = name.removeprefix("keys/").rpartition("/versions/")
            if number.isdecimal() and len(number) <= 10:
                yield key_id, int(number), principal, method, first_ms, last_ms, calls, failed
