"""Measures how long this node has waited for something.

Timeouts must not use the wall clock, which may be set at any moment, nor the ledger's time, which never goes back:
once a majority of the clocks has been ahead, it stands still until they reach it.
"""

from collections.abc import Callable, Hashable


class Stopwatch:
    """`steady_ms`: a monotonic clock."""

    def __init__(self, steady_ms: Callable[[], int]) -> None:
        self._steady_ms = steady_ms
        self._subject: Hashable = None
        self._since_ms = 0

    def read_ms(self, subject: Hashable = True) -> int:
        """Returns the time since the first reading for `subject`. Another subject starts it again."""
        if subject != self._subject:
            self._subject, self._since_ms = subject, self._steady_ms()
        return self._steady_ms() - self._since_ms

    def reset(self) -> None:
        """Lets the next reading start it again."""
        self._subject = None
