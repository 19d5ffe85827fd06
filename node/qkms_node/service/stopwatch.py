"""Measures how long this node has waited for something.

Timeouts must not use the wall clock, which may be set at any moment, nor the ledger's time, which never goes back:
once a majority of the clocks has been ahead, it stands still until they reach it.
"""

from collections.abc import Callable, Hashable


class Stopwatch:
    """Measures the wait for one subject at a time. `monotonic_ms` reads a monotonic clock."""

    def __init__(self, monotonic_ms: Callable[[], int]) -> None:
        self._monotonic_ms = monotonic_ms
        self._subject: Hashable = None
        self._since_ms = 0

    def start(self, subject: Hashable) -> None:
        """Starts it for `subject`."""
        self._subject = subject
        self._since_ms = self._monotonic_ms()

    def measures(self, subject: Hashable) -> bool:
        """Whether it was last started for `subject`."""
        return subject == self._subject

    def read_ms(self, subject: Hashable = True) -> int:
        """Returns the time since the first reading for `subject`. Another subject starts it again."""
        if subject != self._subject:
            self.start(subject)
        return self._monotonic_ms() - self._since_ms

    def reset(self) -> None:
        """Lets the next reading start it again."""
        self._subject = None
