"""A rise of the QBER is measured against the link's own noise."""

from random import Random

import pytest
from msgspec.structs import replace

from qkms_node.config.qkd import AlarmsSection
from qkms_node.service.qkd.monitoring.baseline import Baseline
from qkms_node.service.qkd.monitoring.findings import Thresholds
from qkms_node.service.qkd.monitoring.link_view import LinkView
from qkms_node.service.qkd.monitoring.sample import LinkSample

MEAN = 0.029
NOISY = 0.007
QUIET = 0.002
TAP = 0.0375


class Gauge:
    """Shows a new reading every `period_s`, which the node polls `polls` times."""

    def __init__(self, deviation, seed=0, period_s=120, polls=1, **settings):
        self.thresholds = Thresholds(AlarmsSection(**settings), 0.11, 0)
        self.view = LinkView("peer", self.thresholds, None)
        self.deviation = deviation
        self.random = Random(seed)
        self.steps_s = [period_s / polls] * polls
        self.now_s = 1e9

    def stops_link(self, readings, rise=0.0):
        refusals = []
        for _ in range(readings):
            qber = self.random.gauss(MEAN + rise, self.deviation)
            for step_s in self.steps_s:
                self.now_s += step_s
                self.view.record(LinkSample(self.now_s, up=True, qber=qber))
                refusals.append(self.view.refusal)
        return any(refusals)

    def stops_link_at(self, rise):
        self.view.record(LinkSample(self.now_s + 2, up=True, qber=self.view.baseline + rise))
        return self.view.refusal is not None


@pytest.mark.parametrize(("period_s", "polls"), [(2, 1), (120, 6)])
def test_a_noisy_link_is_rarely_stopped_but_a_tap_always_is(period_s, polls):
    gauges = [Gauge(NOISY, seed, period_s, polls) for seed in range(100)]
    assert sum(gauge.stops_link(60) for gauge in gauges) <= 3
    assert all(gauge.stops_link(5, TAP) for gauge in gauges)


@pytest.mark.parametrize("deviation", [0, QUIET])
def test_a_quiet_link_is_sensitive_after_an_hour(deviation):
    gauge = Gauge(deviation)
    assert not gauge.stops_link(31)
    assert not gauge.stops_link_at(0.0149)
    assert gauge.stops_link_at(0.0151)


def test_a_tap_right_after_the_start_is_found_and_the_alarm_names_its_threshold():
    gauge = Gauge(0, period_s=2)
    assert not gauge.stops_link(5)
    assert gauge.stops_link_at(0.033)
    assert gauge.view.refusal.cause.endswith("the threshold for a major alarm is 5.70%")


def test_a_low_reading_during_a_tap_does_not_reopen_a_noisy_link():
    gauge = Gauge(NOISY)
    assert not gauge.stops_link(60)
    assert gauge.stops_link_at(TAP)
    assert all(gauge.stops_link_at(0.012) for _ in range(60))
    assert [gauge.stops_link_at(0.01) for _ in range(3)] == [True, True, False]


def test_nobody_can_teach_a_link_enough_noise_to_hide_a_tap():
    gauge = Gauge(0)
    for rise in (0, -0.02) * 100:
        assert not gauge.stops_link(1, rise)
    assert gauge.stops_link_at(0.029)


@pytest.mark.parametrize("readings", [5, 60])
@pytest.mark.parametrize("major", [0.015, 0.04])
def test_an_owners_threshold_applies_exactly(major, readings):
    gauge = Gauge(NOISY, qber_rise_major=major)
    gauge.stops_link(readings)
    for _ in range(6):
        gauge.stops_link_at(0)
    assert not gauge.stops_link_at(major - 0.0001)
    assert gauge.stops_link_at(major + 0.0001)


@pytest.mark.parametrize("deviation", [0, QUIET, NOISY])
def test_an_upgrade_takes_the_noise_from_the_history_despite_a_past_tap(deviation):
    gauge = Gauge(deviation)
    for rise in (0, 0.2, 0):
        gauge.stops_link(30, rise)
    kept = replace(gauge.view.kept(), baseline=Baseline(MEAN, 5, gauge.now_s))
    gauge.view = LinkView("peer", gauge.thresholds, kept)
    assert gauge.stops_link_at(0.0151) is (deviation != NOISY)
