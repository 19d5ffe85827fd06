"""Clocks that a test controls. Calling one returns its time in seconds."""

import time


class ManualClock:
    """Stands still until the test changes `now_s`."""

    def __init__(self, now_s: float = 1_000.0) -> None:
        self.now_s = now_s

    def __call__(self) -> float:
        return self.now_s


class ShiftedClock:
    """Runs with the real clock, `ahead_s` ahead of it."""

    def __init__(self) -> None:
        self.ahead_s = 0.0

    def __call__(self) -> float:
        return time.time() + self.ahead_s

    def now_ms(self) -> int:
        return int(self() * 1000)
