"""Simulated time: the event queue, and the clocks of each node."""

import heapq
from collections.abc import Callable
from itertools import count


class Agenda:
    """Events ordered by time, then by insertion. Time is in seconds from 0."""

    def __init__(self) -> None:
        self.now = 0.0
        self._events: list[tuple[float, int, Callable[[], None]]] = []
        self._numbers = count()

    def at(self, time: float, action: Callable[[], None]) -> None:
        """Schedules `action`; a time in the past means now."""
        heapq.heappush(self._events, (max(time, self.now), next(self._numbers), action))

    def after(self, delay: float, action: Callable[[], None]) -> None:
        """Schedules `action` in `delay` seconds."""
        self.at(self.now + delay, action)

    def __len__(self) -> int:
        return len(self._events)

    @property
    def has_due(self) -> bool:
        """True if the time of an event has come."""
        return bool(self._events) and self._events[0][0] <= self.now

    def run_next(self) -> None:
        """Advances to the next event and runs it."""
        time, _, action = heapq.heappop(self._events)
        self.now = max(self.now, time)
        action()


class NodeClock:
    """One node's monotonic clock, with its own rate and jumps forward, and its wall clock, with an error."""

    def __init__(self, agenda: Agenda, origin: float) -> None:
        self._agenda = agenda
        self._local = origin
        self._since = 0.0
        self.rate = 1.0
        self.wall_error_ms = 0

    def now(self) -> float:
        """Monotonic seconds."""
        return self._local + (self._agenda.now - self._since) * self.rate

    def wall_ms(self) -> int:
        """Milliseconds since the Unix epoch, according to this node."""
        return 1_700_000_000_000 + int(self._agenda.now * 1000) + self.wall_error_ms

    def change(self, rate: float, jump: float = 0.0) -> None:
        """Jumps by `jump` seconds (not negative), then runs at `rate`."""
        self._local = self.now() + jump
        self._since = self._agenda.now
        self.rate = rate

    def until(self, local: float) -> float:
        """True seconds until the clock shows `local`."""
        return max(0.0, (local - self.now()) / self.rate)
