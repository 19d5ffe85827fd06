"""Figures over time, for charts: samples of links, and rates of requests. Pure."""

from collections import Counter, deque
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from datetime import datetime, timedelta

from qkms_client.errors import BY_REASON, Category, QkmsError

RECENT, MINUTES = 900, 1_440
"""Points that are kept: all of the last half hour, and one a minute of the last day."""
_FAILURES = (Category.FAULTY, Category.UNAVAILABLE, Category.UNANSWERED)


@dataclass(frozen=True)
class Point:
    """The figures of a moment, by name; one that is missing or None was unknown."""

    time: datetime
    values: Mapping[str, float | None]


class Series:
    """The points of a day; older ones are thinned out."""

    def __init__(self, points: Iterable[Point] = ()) -> None:
        self._recent: deque[Point] = deque()
        self._minutes: deque[Point] = deque(maxlen=MINUTES)
        for point in points:
            self.add(point)

    def add(self, point: Point) -> None:
        """Appends the newest point."""
        self._recent.append(point)
        if len(self._recent) > RECENT:
            old = self._recent.popleft()
            if not self._minutes or old.time - self._minutes[-1].time >= timedelta(minutes=1):
                self._minutes.append(old)

    def list_since(self, begin: datetime) -> list[Point]:
        """The points from `begin` on, oldest first."""
        return [point for point in (*self._minutes, *self._recent) if point.time >= begin]


def compute_rates(before: Mapping[str, int], after: Mapping[str, int], elapsed: timedelta) -> dict[str, float]:
    """Calls a second between two readings of a node's counters.

    Of all `requests`, the `refused` ones are the caller's fault, such as a missing permission, and the `failed`
    ones the cluster's.
    """
    counts = Counter({"requests": 0, "refused": 0, "failed": 0})
    for code, count in (Counter(after) - Counter(before)).items():
        counts["requests"] += count
        if code != "OK":
            counts["failed" if BY_REASON.get(code, QkmsError).category in _FAILURES else "refused"] += count
    return {name: count / elapsed.total_seconds() for name, count in counts.items()}
