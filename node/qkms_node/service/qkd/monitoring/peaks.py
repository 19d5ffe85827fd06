"""Remembers the highest QBER of every period of a link's life, in bounded space. Pure.

A key may wait in a KME's store for weeks, long after the samples from its time have been thinned out and dropped.
Its QBER then comes from here. Each sample adds a period. When there are too many, two neighbours are joined and
keep the higher QBER, so no key gets a lower one than was measured. It joins those for which that overstates the
least. So 2.0%, 2.1%, 6.8%, 2.0% becomes 2.1%, 6.8%, 2.0%, and a tap does not spread to the keys around it.
"""

from collections.abc import Sequence
from itertools import pairwise, starmap

import msgspec

PEAKS_KEPT = 256


class Peak(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The highest QBER that was measured from `start_s` to `end_s`, in Unix seconds.

    Attributes:
        qber: The QBER as a fraction; 0 if no sample had one.
        is_lost: Whether the configured source of the QBER failed in this period.
    """

    start_s: float
    end_s: float
    qber: float
    is_lost: bool


def add_peak(peaks: list[Peak], time_s: float, qber: float, *, is_lost: bool) -> None:
    """Appends a sample, which stands for the time since the one before it."""
    new = Peak(min(peaks[-1].end_s, time_s) if peaks else time_s, time_s, qber, is_lost)
    if peaks and (peaks[-1].qber, peaks[-1].is_lost) == (qber, is_lost):
        new = _join(peaks.pop(), new)
    peaks.append(new)
    if len(peaks) > PEAKS_KEPT:
        costs = list(starmap(_measure_cost, pairwise(peaks)))
        index = costs.index(min(costs))
        peaks[index : index + 2] = [_join(peaks[index], peaks[index + 1])]


def list_steps(peaks: Sequence[Peak], above: float) -> list[tuple[float, float]]:
    """Returns the end and the QBER of each peak that exceeds `above` and all later peaks, newest first.

    These few tell the highest QBER since any time. Of 3.0%, 6.8%, 2.0%, 4.0% and 2.1%, with `above` at 2.1%, they
    are 4.0% and 6.8%.
    """
    steps = []
    for peak in reversed(peaks):
        if peak.qber > above:
            steps.append((peak.end_s, peak.qber))
            above = peak.qber
    return steps


def _measure_cost(one: Peak, other: Peak) -> float:
    """Returns by how much joining overstates the QBER, multiplied by the seconds for which it does.

    A QBER that becomes unknown counts as 1.
    """
    better, worse = (one, other) if (one.is_lost, one.qber) < (other.is_lost, other.qber) else (other, one)
    excess = worse.qber - better.qber if one.is_lost == other.is_lost else 1.0
    return excess * (better.end_s - better.start_s)


def _join(one: Peak, other: Peak) -> Peak:
    """The periods may be out of order, because a clock can be set back."""
    return Peak(
        min(one.start_s, other.start_s),
        max(one.end_s, other.end_s),
        max(one.qber, other.qber),
        one.is_lost or other.is_lost,
    )
