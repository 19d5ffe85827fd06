"""Times the syncs of a file, so that the status and the metrics can name a slow disk."""

import time
from bisect import bisect_left

BUCKETS_S = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0)
SLOW_S = 0.1
SLOW_IN_A_ROW = 3
HANGING_S = 2.0
KEPT_S = 300.0
"""After this long without a sync, the last ones say nothing about the disk."""


class SyncTimes:
    """A context manager around each write with its sync. One thread at a time may enter it, and any may read it.

    Attributes:
        counts: The number of syncs in each of BUCKETS_S, and then of the slower ones.
        latest_s: The times of the last few syncs, the newest last.
    """

    def __init__(self) -> None:
        self.counts = [0] * (len(BUCKETS_S) + 1)
        self.total_s = 0.0
        self.latest_s = (0.0,) * SLOW_IN_A_ROW
        self._begun_at: float | None = None
        self._ended_at = 0.0

    def __enter__(self) -> None:
        self._begun_at = time.monotonic()

    def __exit__(self, *_: object) -> None:
        seconds = self.waited_s
        self._begun_at = None
        self._ended_at = time.monotonic()
        self.latest_s = (*self.latest_s[1:], seconds)
        self.counts[bisect_left(BUCKETS_S, seconds)] += 1
        self.total_s += seconds

    @property
    def waited_s(self) -> float:
        """How long the present sync has taken so far, or 0 if there is none."""
        begun_at = self._begun_at
        return 0.0 if begun_at is None else time.monotonic() - begun_at

    def describe_problem(self, file: str) -> str:
        """Returns a sentence if the disk of `file` hangs or is slow, and otherwise an empty string."""
        if (waited_s := self.waited_s) >= HANGING_S:
            return f"a sync of {file} has not returned for {waited_s:.0f} s"
        quickest_s = min(self.latest_s)
        if quickest_s >= SLOW_S and time.monotonic() - self._ended_at < KEPT_S:
            return f"each of the last {SLOW_IN_A_ROW} syncs of {file} took {quickest_s:.1f} s or more"
        return ""
