"""Notices that a node stays too busy to respond in time, although it is ready and has a quorum. Pure.

One client may cancel hundreds of calls at once. So it takes three bad periods among the last six,
which also notices calls that expire in waves.
"""

from collections import Counter, deque
from dataclasses import dataclass, field

from qkms.findings import Report

PERIOD_S = 5
PERIODS = 6
MIN_BAD_PERIODS = 3
MIN_ABANDONED = 5
MIN_SHARE = 0.1


@dataclass
class _Period:
    number: int
    ended: int = 0
    abandoned: Counter[str] = field(default_factory=Counter)

    @property
    def is_bad(self) -> bool:
        return self.abandoned.total() >= max(MIN_ABANDONED, MIN_SHARE * self.ended)


class ExpiringCalls:
    """Counts the calls of the last periods. Times are monotonic."""

    def __init__(self) -> None:
        self._periods: deque[_Period] = deque(maxlen=PERIODS + 1)

    def count_ended(self, calls: int, now_s: float) -> None:
        """Counts calls that have ended in any way."""
        self._find_period(now_s).ended += calls

    def count_abandoned(self, method: str, now_s: float) -> None:
        """Counts a call that has expired, or whose caller has stopped waiting."""
        self._find_period(now_s).abandoned[method] += 1

    def list_findings(self, now_s: float) -> list[Report]:
        """Returns a finding if enough of the last complete periods were bad. Any thread may call this."""
        current = int(now_s // PERIOD_S)
        recent = [each for each in list(self._periods) if current - PERIODS <= each.number < current]
        if sum(each.is_bad for each in recent) < MIN_BAD_PERIODS:
            return []
        abandoned = sum((each.abandoned for each in recent), Counter[str]())
        [(method, _)] = abandoned.most_common(1)
        text = f"{abandoned.total():,} calls have expired or were cancelled in {PERIODS * PERIOD_S} seconds"
        return [Report("calls-expire", f"{text}, above all those of {method}")]

    def _find_period(self, now_s: float) -> _Period:
        number = int(now_s // PERIOD_S)
        if not self._periods or self._periods[-1].number != number:
            self._periods.append(_Period(number))
        return self._periods[-1]
