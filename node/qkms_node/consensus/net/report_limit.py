"""Limits the log lines that peers can cause by failing to connect."""

from collections import Counter
from collections.abc import Callable

LINES = 30
WINDOW_S = 60.0


class ReportLimit:
    """Passes on at most LINES reports of each event in WINDOW_S. The next one has the number `suppressed`."""

    def __init__(self, report: Callable[..., None]) -> None:
        self._report = report
        self._window_ends = 0.0
        self._passed: Counter[str] = Counter()
        self._suppressed: Counter[str] = Counter()

    def report(self, event: str, now: float, **fields: object) -> None:
        """Reports or counts the event."""
        if now >= self._window_ends:
            self._window_ends = now + WINDOW_S
            self._passed.clear()
        if self._passed[event] >= LINES:
            self._suppressed[event] += 1
            return
        self._passed[event] += 1
        if suppressed := self._suppressed.pop(event, 0):
            fields["suppressed"] = suppressed
        self._report(event, **fields)
