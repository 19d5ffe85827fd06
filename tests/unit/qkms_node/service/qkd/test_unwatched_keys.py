"""A key from a time when no end of its link measured the QBER never passes for a measured one."""

import time
from dataclasses import replace
from math import inf

import pytest

from qkd_rigs.monitored_link import MonitoredSite
from qkms_node.service.qkd.both_ends import EndQber
from qkms_node.service.qkd.monitoring.peaks import Peak
from qkms_node.service.qkd.monitoring.sample import LinkSample

OWN = 0.033
FAR = 0.035


def make_site(own, far):
    """Each end has `measured`, had a `gap`, or has `no QBER`. This end may also have `stopped` measuring.

    The store has a key from the gap, and a later one.
    """
    site = MonitoredSite()
    now_s = time.time()
    gap = (now_s - 600, now_s - 400)
    site.store.qber = None if own in ("no QBER", "stopped") else OWN
    if own == "stopped":
        site.monitor.record("peer", LinkSample(now_s - 700, up=True, qber=OWN))
    for age_s in range(610, 0, -10):
        if own != "gap" or not 400 < age_s < 600:
            site.monitor.record("peer", LinkSample(now_s - age_s, up=True, qber=site.store.qber))
    site.links.get_far_qbers = lambda _: {"kme-2": EndQber(None, None) if far == "no QBER" else EndQber(FAR, FAR)}
    site.links.get_far_gaps = lambda _: (gap,) * (far == "gap")
    site.store.distilled = [now_s - 500, now_s - 200]
    return site


@pytest.mark.parametrize(
    ("own", "far", "left", "qber"),
    [
        ("gap", "gap", 0, FAR),
        ("gap", "no QBER", 0, OWN),
        ("no QBER", "gap", 0, FAR),
        ("stopped", "gap", 0, FAR),
        ("stopped", "no QBER", 1, None),
        ("gap", "measured", 1, FAR),
        ("measured", "gap", 1, FAR),
        ("no QBER", "no QBER", 1, None),
    ],
)
async def test_a_root_skips_a_key_that_no_end_has_watched(own, far, left, qber):
    site = make_site(own, far)
    key = await site.links.draw("peer")
    assert (len(site.store.distilled), key.qber) == (left, qber)


@pytest.mark.parametrize(
    ("own", "far_peaks", "left", "qber"),
    [
        # Each peak of the other end has the age of its start, and its QBER; None if that was lost.
        ("measured", [(700, FAR), (510, 0.05), (490, FAR)], 1, 0.05),
        ("no QBER", [(700, FAR), (510, 0.05), (490, FAR)], 1, 0.05),
        ("measured", [(700, FAR), (410, 0.05), (390, FAR)], 1, FAR),
        ("no QBER", [(700, 0.05), (600, FAR)], 1, FAR),
        ("measured", [(700, FAR), (510, None), (490, FAR)], 1, FAR),
        ("no QBER", [(700, FAR), (510, None), (490, FAR)], 1, None),
        ("gap", [(300, FAR)], 0, FAR),
        ("no QBER", [(300, FAR)], 1, FAR),
    ],
)
async def test_a_key_gets_the_qber_that_the_other_end_measured_at_its_time(own, far_peaks, left, qber):
    site = make_site(own, "measured")
    starts = [time.time() - age_s for age_s, _ in far_peaks]
    periods = zip(starts, [*starts[1:], inf], far_peaks, strict=True)
    peaks = [Peak(start_s, end_s, value or 0.0, value is None) for start_s, end_s, (_, value) in periods]
    site.links.get_far_peaks = lambda _: {"kme-2": peaks}
    key = await site.links.draw("peer")
    assert (len(site.store.distilled), key.qber) == (left, qber)


@pytest.mark.parametrize(("is_up", "for_root"), [(False, True), (True, False)])
async def test_the_last_stock_and_keys_for_tls_are_used_with_an_unknown_qber(is_up, for_root):
    site = make_site("gap", "gap")
    site.store.up = is_up
    key = await site.links.draw("peer", for_root=for_root)
    assert (len(site.store.distilled), key.qber) == (1, None)


async def test_a_node_that_only_reports_a_lost_qber_discards_nothing():
    site = make_site("gap", "gap")
    site.links._rules = replace(site.links._rules, allow_lost_qber=True)
    key = await site.links.draw("peer")
    assert (len(site.store.distilled), key.qber) == (1, None)
