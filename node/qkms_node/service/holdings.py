"""Counts what each principal holds in the ledger: remembered requests and scheduled actions.

Every node counts the commands that it applies, whichever node proposed them. The counts are not replicated: they
miss what a node has only from a snapshot, and an entry counts until the end of the hour in which it goes.
"""

from collections import Counter
from heapq import heappop, heappush

HOUR_MS = 3_600_000


class Holdings:
    """Entries by principal, each until a time."""

    def __init__(self) -> None:
        self._totals: Counter[str] = Counter()
        self._by_end: dict[tuple[int, str], int] = {}
        self._ends: list[tuple[int, str]] = []  # a heap

    def add(self, principal: str, until_ms: int) -> None:
        """Counts one entry."""
        end = until_ms - until_ms % HOUR_MS + HOUR_MS, principal
        if end not in self._by_end:
            heappush(self._ends, end)
        self._by_end[end] = self._by_end.get(end, 0) + 1
        self._totals[principal] += 1

    def expire(self, now_ms: int) -> None:
        """Stops counting the entries whose time has passed."""
        while self._ends and self._ends[0][0] <= now_ms:
            _, principal = end = heappop(self._ends)
            self._totals[principal] -= self._by_end.pop(end)
            if not self._totals[principal]:
                del self._totals[principal]

    def of(self, principal: str) -> int:
        """The number of a principal's entries."""
        return self._totals[principal]
