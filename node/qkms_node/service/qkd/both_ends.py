"""Gives a QKD key the worse QBER of its link's two ends. Pure.

Often only the receiver of the photons measures the QBER. Either node may also have been down when a key was
distilled, or have lost its history since. So each node reports its history to the other one.
"""

from collections.abc import Sequence
from typing import NamedTuple

from qkms_node.service.qkd.monitoring.link_view import Period, overlaps
from qkms_node.service.qkd.monitoring.peaks import Peak, select_peaks
from qkms_qkd.link import LinkStatus


class EndQber(NamedTuple):
    """The QBER that one end of a link measures: the latest, and that of a key of unknown age. None: unknown."""

    latest: float | None
    highest: float | None


class EndHistory(NamedTuple):
    """What one end of a link knows of its QBER. A node before 0.6.0 reports neither gaps nor peaks."""

    qber: EndQber
    gaps: Sequence[Period]
    peaks: Sequence[Peak]


def combine_qbers(
    own: float | None, status: LinkStatus, far: EndHistory, distilled_s: Period | None
) -> float | None:
    """Returns the QBER of a key to which this end gives the QBER `own`; None if it is unknown.

    If a running link is no longer measured at all, its earlier QBERs say nothing about its keys.
    """
    latest, highest = far.qber
    if status.failure is None and status.up is not False and status.measured_qber is None and latest is None:
        return None
    peaks = [] if distilled_s is None else select_peaks(far.peaks, *distilled_s)
    if not peaks:
        others = [highest if own is None or latest is None else latest]
    elif own is None and any(peak.is_lost for peak in peaks):
        return None
    else:
        others = [latest, *(peak.qber for peak in peaks)]
    return max((qber for qber in (own, *others) if qber is not None and 0 < qber <= 1), default=None)


def was_unwatched(distilled_s: Period, ends: Sequence[EndHistory]) -> bool:
    """Whether an end had a gap while a key was distilled, and no other end has measured that time.

    The result is false for a key from before the first sample of both ends. Otherwise a new cluster could use none
    of its stock.
    """
    measuring = [end for end in ends if end.qber.highest is not None or any(peak.qber for peak in end.peaks)]
    others = [end for end in measuring if not overlaps(distilled_s, end.gaps)]
    return len(others) < len(measuring) and all(_begins_after(end, distilled_s) for end in others)


def _begins_after(end: EndHistory, distilled_s: Period) -> bool:
    return bool(end.peaks) and distilled_s[0] < end.peaks[0].start_s
