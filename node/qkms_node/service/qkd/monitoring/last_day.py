"""The highest QBER that a link has shown in the last day, which roots and partners' versions record. Pure.

Neither ETSI GS QKD 014 nor SKIP says when a key was distilled. So the figure describes the link, not the key.
"""

from collections.abc import Mapping
from math import inf
from typing import NamedTuple

from qkms_node.service.qkd.monitoring.sample import LinkSample

DAY_MINUTES = 1_440
LONG_LOSS_S = 60.0
"""If the configured source of the QBER fails for this long, the highest reading of that day is unknown."""


class EndQber(NamedTuple):
    """The QBER at one end of a link: its latest reading, and the highest of the last day. None means unknown."""

    latest: float | None = None
    highest: float | None = None


class LastDay:
    """`minutes` has the highest reading of each minute, by Unix time. Infinity stands for a long loss."""

    def __init__(self, minutes: Mapping[int, float] = {}) -> None:
        self.minutes = dict(minutes)
        self._lost_since_s: float | None = None

    @property
    def highest(self) -> float | None:
        """The highest reading; None without any, while the source fails, and after a long loss."""
        highest = max(self.minutes.values(), default=inf)
        return None if highest == inf or self._lost_since_s is not None else highest

    def record(self, sample: LinkSample) -> None:
        """Adds a sample. A QBER outside 0 to 1, NaN included, counts as the worst possible one."""
        minute = int(sample.time_s // 60)
        if minute not in self.minutes:
            self.minutes = {at: qber for at, qber in self.minutes.items() if abs(minute - at) <= DAY_MINUTES}
        if sample.qber is not None:
            self._lost_since_s = None
            self.minutes[minute] = max(self.minutes.get(minute, 0), sample.qber if 0 <= sample.qber <= 1 else 1.0)
        elif sample.qber_lost:
            self._lost_since_s = self._lost_since_s or sample.time_s
            if sample.time_s - self._lost_since_s >= LONG_LOSS_S:
                self.minutes[minute] = inf
