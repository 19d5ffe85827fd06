"""Remembers the highest QBER of every period of a link's life, in bounded space. Pure.

A key may wait in a KME's store for weeks, long after the samples from its time have been thinned out and dropped.
Its QBER then comes from here, and so does the QBER that the other end of the link has measured.

Each sample adds a period. When there are too many, two neighbours are joined and keep the higher QBER, so no key
gets a lower one than was measured. It joins those for which that overstates the least, and prefers old ones. So
2.0%, 2.1%, 6.8%, 2.0% becomes 2.1%, 6.8%, 2.0%, and a tap does not spread to the keys around it.
"""

from collections.abc import Iterable
from itertools import pairwise

import msgspec

PEAKS_KEPT = 256


class Peak(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The highest QBER that was measured from `start_s` to `end_s`, in Unix seconds.

    Attributes:
        qber: The QBER as a fraction; 0 if no sample had one.
        is_lost: Whether the configured source of the QBER failed in this period.
        excess: By how much `qber` overstates the samples, multiplied by the seconds for which it does. Without
            this sum, a tap would swallow all later samples, because each one alone is cheap to join.
    """

    start_s: float
    end_s: float
    qber: float
    is_lost: bool
    excess: float = 0.0


def add_peak(peaks: list[Peak], time_s: float, qber: float, *, is_lost: bool) -> None:
    """Appends a sample, which stands for the time since the one before it."""
    new = Peak(min(peaks[-1].end_s, time_s) if peaks else time_s, time_s, qber, is_lost)
    if peaks and (peaks[-1].qber, peaks[-1].is_lost) == (qber, is_lost):
        new = _join(peaks.pop(), new)
    peaks.append(new)
    if len(peaks) > PEAKS_KEPT:
        costs = [_measure_excess(one, other) / (1 + abs(time_s - other.end_s)) for one, other in pairwise(peaks)]
        index = costs.index(min(costs))
        peaks[index : index + 2] = [_join(peaks[index], peaks[index + 1])]


def select_peaks(peaks: Iterable[Peak], earliest_s: float, latest_s: float) -> list[Peak]:
    """Returns the peaks that overlap or touch this period."""
    return [peak for peak in peaks if peak.start_s <= latest_s and earliest_s <= peak.end_s]


def _measure_excess(one: Peak, other: Peak) -> float:
    """Returns the `excess` that the two would have if joined. A QBER that becomes unknown counts as 1."""
    better, worse = (one, other) if (one.is_lost, one.qber) < (other.is_lost, other.qber) else (other, one)
    rise = worse.qber - better.qber if one.is_lost == other.is_lost else 1.0
    return one.excess + other.excess + rise * (better.end_s - better.start_s)


def _join(one: Peak, other: Peak) -> Peak:
    """The periods may be out of order, because a clock can be set back."""
    return Peak(
        min(one.start_s, other.start_s),
        max(one.end_s, other.end_s),
        max(one.qber, other.qber),
        one.is_lost or other.is_lost,
        _measure_excess(one, other),
    )
