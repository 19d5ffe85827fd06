"""Link alarms for generated samples: raising, clearing, hysteresis, and their effect on keys."""

import math
from collections.abc import Iterable
from dataclasses import dataclass, field
from math import nan
from pathlib import Path

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from qkd_rigs.learnt_links import learnt_links as learnt_links
from qkms_node.config.qkd import AlarmsSection
from qkms_node.ledger.roots.records import AlarmKind, AlarmSeverity
from qkms_node.service.qkd.monitoring.alarms import Alarm
from qkms_node.service.qkd.monitoring.baseline import Baseline
from qkms_node.service.qkd.monitoring.findings import Thresholds
from qkms_node.service.qkd.monitoring.history_file import FILE_NAME, History, HistoryFile, LinkHistory, Suspicion
from qkms_node.service.qkd.monitoring.monitor import STEPS_KEPT, LinkMonitor
from qkms_node.service.qkd.monitoring.sample import LinkSample

BASELINE = 0.033
Step = tuple[AlarmKind, AlarmSeverity]
RISE = AlarmKind.QBER_RISE
HIGH = AlarmKind.QBER_HIGH
DOWN = AlarmKind.LINK_DOWN
STORE = AlarmKind.STORE_LOW
SILENT = AlarmKind.KME_UNREACHABLE
LOAD = AlarmKind.LINK_OVERLOADED
CLEARED = AlarmSeverity.CLEARED
WARNING = AlarmSeverity.WARNING
MINOR = AlarmSeverity.MINOR
MAJOR = AlarmSeverity.MAJOR
CRITICAL = AlarmSeverity.CRITICAL


@dataclass
class Watched:
    """A link to `peer`, sampled every two seconds."""

    alarms: AlarmsSection = field(default_factory=AlarmsSection)
    max_qber: float = 0.11
    min_store: int = 0
    folder: Path | None = None
    now_s: float = 1_000_000.0

    def __post_init__(self) -> None:
        self.monitor = LinkMonitor(Thresholds(self.alarms, self.max_qber, self.min_store), self.folder)

    def see(
        self,
        qber: float | None = BASELINE,
        *,
        up: bool = True,
        stored: int = 900,
        skr: float = 1e4,
        problem: str = "",
    ) -> list[Step]:
        """Records one sample; returns the alarm changes it caused."""
        self.now_s += 2.0
        seen = len(self.monitor.steps)
        if problem:
            sample = LinkSample(self.now_s, problem=problem)
        else:
            sample = LinkSample(
                self.now_s, up=up, qber=qber, skr_bps=skr, stored=stored, capacity=1_000, key_bits=256
            )
        self.monitor.record("peer", sample)
        return [(step.kind, step.severity) for step in self.monitor.steps[seen:]]

    def see_all(self, qbers: Iterable[float]) -> list[Step]:
        return [step for qber in qbers for step in self.see(qber)]


def with_baseline(**settings: object) -> Watched:
    """Returns a quiet link that has been learnt."""
    watched = Watched(**settings)
    assert watched.see_all([BASELINE] * 10) == []
    assert watched.monitor.view("peer").baseline == pytest.approx(BASELINE)
    return watched


def test_a_rise_alarm_is_raised_by_one_sample_and_cleared_by_three() -> None:
    link = with_baseline()
    assert link.see(0.057) == [(RISE, MAJOR)]
    assert link.see_all([BASELINE, BASELINE]) == []
    assert link.monitor.view("peer").refusal is not None
    assert link.see(BASELINE) == [(RISE, CLEARED)]
    assert link.monitor.view("peer").refusal is None


def test_a_value_that_fluctuates_around_a_threshold_raises_one_alarm() -> None:
    link = with_baseline()
    threshold = BASELINE + 0.015
    assert link.see_all([threshold + 0.001, threshold - 0.001] * 50) == [(RISE, MAJOR)]


def test_severity_rises_at_once_and_falls_after_three_samples() -> None:
    link = with_baseline()
    assert link.see(0.045) == [(RISE, WARNING)]
    assert link.see(0.09) == [(HIGH, MAJOR), (RISE, MAJOR)]
    assert link.see(0.12) == [(HIGH, CRITICAL)]
    assert link.see_all([0.09, 0.09, 0.09]) == [(HIGH, MAJOR)]
    assert link.see_all([BASELINE] * 3) == [(HIGH, CLEARED), (RISE, CLEARED)]


def test_a_qber_of_nan_is_critical() -> None:
    assert (HIGH, CRITICAL) in with_baseline().see(math.nan)


def test_the_baseline_is_frozen_while_an_alarm_is_raised() -> None:
    link = with_baseline()
    link.see_all([0.057] * 1_000)
    assert link.monitor.view("peer").baseline == pytest.approx(BASELINE)


def test_the_baseline_follows_an_ageing_detector_within_days() -> None:
    link = with_baseline()
    for _ in range(2 * 24 * 60):
        link.now_s += 58.0
        link.see(0.038)
    assert link.monitor.view("peer").baseline == pytest.approx(0.038, abs=0.001)


def test_a_configured_baseline_applies_from_the_first_sample() -> None:
    link = Watched(AlarmsSection(qber_baseline=BASELINE))
    assert link.see(0.057) == [(RISE, MAJOR)]


def test_rises_may_be_reported_without_refusing_keys() -> None:
    link = with_baseline(alarms=AlarmsSection(on_qber_rise="report"))
    assert link.see(0.057) == [(RISE, MAJOR)]
    assert link.monitor.view("peer").refusal is None
    assert not link.monitor.view("peer").is_suspect(link.now_s, link.now_s)


def test_one_slow_answer_of_a_kme_raises_no_alarm() -> None:
    link = with_baseline()
    for _ in range(5):
        assert link.see(problem="KME_UNREACHABLE") == []
        assert link.see() == []
    assert link.see(problem="KME_UNREACHABLE") + link.see(problem="KME_UNREACHABLE") == [(SILENT, MAJOR)]
    assert link.see() + link.see() + link.see() == [(SILENT, CLEARED)]


def test_an_alarm_stays_while_its_value_is_not_reported() -> None:
    link = with_baseline()
    link.see(0.057)
    for _ in range(10):
        link.see(None)
    assert [alarm.kind for alarm in link.monitor.raised] == [RISE]


def test_a_cut_link_is_down_after_two_samples() -> None:
    link = with_baseline()
    assert link.see(None, up=False) + link.see(None, up=False) == [(DOWN, MAJOR)]


@pytest.mark.parametrize(
    ("stored", "severity"), [(1_000, None), (260, None), (240, WARNING), (90, MINOR), (5, MAJOR), (0, MAJOR)]
)
def test_a_low_store_is_judged_by_fill_level_and_reserve(stored: int, severity: AlarmSeverity | None) -> None:
    link = with_baseline(min_store=5)
    steps = link.see(stored=stored) + link.see(stored=stored)
    assert [step for step in steps if step[0] is STORE] == ([(STORE, severity)] if severity else [])


def test_keys_distilled_between_the_last_normal_sample_and_the_clearing_are_suspect() -> None:
    link = with_baseline()
    in_order_s = link.now_s
    link.see(0.057)
    link.see_all([0.057] * 5 + [BASELINE] * 3)
    view = link.monitor.view("peer")
    assert view.refusal is None
    assert not view.is_suspect(in_order_s - 0.1, in_order_s - 0.1)
    assert view.is_suspect(in_order_s + 0.1, in_order_s + 0.1), "the block in progress when the attack began"
    assert view.is_suspect(link.now_s - 0.1, link.now_s - 0.1), "the block in progress when the attack ended"
    assert not view.is_suspect(link.now_s + 0.1, link.now_s + 0.1)


def test_consumption_trend_and_exhaustion_are_measured() -> None:
    link = with_baseline()
    view = link.monitor.view("peer")
    for stored in range(890, 600, -10):
        view.use(link.now_s + 1.0, 256 * 15, drawn=True)
        link.see(stored=stored, skr=640.0)
    measured = view.figures
    assert measured.consumption_bps == pytest.approx(256 * 15 / 2, rel=0.3)
    assert measured.eskr_bps == pytest.approx(256 * 5 / 2, rel=0.05), (
        "rate of new keys: 15 drawn, 10 fewer in store"
    )
    assert measured.exhaustion_s == pytest.approx(link.now_s + 610 / 5, rel=0.01)
    assert (LOAD, WARNING) in [(step.kind, step.severity) for step in link.monitor.steps]


def test_a_link_that_is_down_is_not_also_overloaded() -> None:
    link = with_baseline()
    steps = []
    for stored in range(890, 600, -10):
        link.monitor.view("peer").use(link.now_s + 1.0, 256 * 10, drawn=True)
        steps += link.see(None, up=False, stored=stored, skr=0.0)
    assert steps == [(DOWN, MAJOR)]


def test_a_full_store_yields_no_key_rate() -> None:
    link = with_baseline()
    link.see(stored=1_000)
    assert link.monitor.view("peer").figures.eskr_bps is None


def test_the_history_survives_a_restart_and_an_eavesdropper_does_not_enter_the_baseline(tmp_path: Path) -> None:
    link = with_baseline(folder=tmp_path)
    link.see(0.057)
    began_s = link.now_s
    again = Watched(folder=tmp_path, now_s=link.now_s + 60)
    assert again.see(0.057) == [], "already raised"
    view = again.monitor.view("peer")
    assert view.baseline == pytest.approx(BASELINE)
    assert view.refusal is not None
    assert view.is_suspect(began_s, began_s)
    assert again.see_all([BASELINE] * 3) == [(RISE, CLEARED)]
    assert [step.severity for step in again.monitor.steps] == [MAJOR, CLEARED]
    assert len(list(view.samples())) > 4


def test_an_unreadable_history_is_replaced(tmp_path: Path) -> None:
    (tmp_path / FILE_NAME).write_bytes(b"\x93not a history")
    link = with_baseline(folder=tmp_path)
    assert link.see(0.057) == [(RISE, MAJOR)]
    assert [s.severity for s in Watched(folder=tmp_path).monitor.steps] == [MAJOR]


def test_a_removed_link_has_no_alarms() -> None:
    link = with_baseline()
    link.see(0.057)
    link.monitor.forget("peer", link.now_s)
    assert link.monitor.raised == []
    assert link.monitor.steps[-1].severity is CLEARED


SAMPLES = st.lists(
    st.tuples(
        st.one_of(st.none(), st.floats(0, 0.5), st.just(math.nan)),
        st.booleans(),
        st.integers(0, 1_000),
        st.booleans(),
    ),
    max_size=80,
)


@given(SAMPLES)
def test_the_history_always_matches_the_raised_alarms(
    samples: list[tuple[float | None, bool, int, bool]],
) -> None:
    link = Watched()
    raised: dict[AlarmKind, Alarm] = {}
    for qber, up, stored, silent in samples:
        seen = len(link.monitor.steps)
        link.see(qber, up=up, stored=stored, problem="KME_UNREACHABLE" if silent else "")
        for step in link.monitor.steps[seen:] if seen < STEPS_KEPT else ():
            known = raised.pop(step.kind, None)
            assert step.severity is not (known.severity if known else CLEARED), (
                "every recorded change differs from the previous state"
            )
            if step.severity is not CLEARED:
                raised[step.kind] = step
        assert {a.kind: a.severity for a in link.monitor.raised} == {k: a.severity for k, a in raised.items()}


def restart(link, after_s):
    link.monitor.save(link.now_s)
    return Watched(folder=link.folder, now_s=link.now_s + after_s)


def read_highest(link):
    return link.monitor.view("peer").last_day.highest


def test_one_high_sample_counts_for_a_day_also_across_restarts(tmp_path):
    link = with_baseline(folder=tmp_path)
    link.see_all([0.04, BASELINE])
    for after_s, highest in ((0, 0.04), (86_000, 0.04), (600, BASELINE)):
        link = restart(link, after_s)
        link.see()
        assert read_highest(link) == highest
    link.now_s += 87_000
    link.see(None, up=False)
    assert read_highest(link) is None


@pytest.mark.parametrize(("lost_samples", "highest"), [(5, BASELINE), (35, None)])
def test_a_long_loss_of_the_qber_makes_the_day_unknown_until_a_reset(tmp_path, lost_samples, highest):
    link = with_baseline(folder=tmp_path)
    for _ in range(lost_samples):
        link.now_s += 2
        link.monitor.record("peer", LinkSample(link.now_s, up=True, telemetry_lost=True, qber_lost=True))
        assert read_highest(link) is None
    link = restart(link, 0)
    link.see()
    assert read_highest(link) == highest
    link.monitor.reset_baseline(link.monitor.view("peer"), "operator", link.now_s)
    assert read_highest(restart(link, 0)) == BASELINE


@pytest.mark.parametrize(
    ("more", "highest"),
    [
        ({}, 0.035),
        (
            {"gaps": [[1.0, 2.0]], "peaks": [[0.0, 9.0, 0.07, False, 0.0], [9.0, 999_000.0, 0.04, False, 0.0]]},
            0.04,
        ),
    ],
    ids=["0.5.0", "0.6.0"],
)
def test_the_last_day_is_taken_from_the_history_of_an_earlier_release(tmp_path, more, highest):
    samples = [LinkSample(999_500.0, qber=0.035)]
    kept = {"baseline": Baseline(), "raised": [], "suspicions": [], "samples": samples} | more
    (tmp_path / FILE_NAME).write_bytes(msgspec.msgpack.encode({"type": "qkms-links-1", "links": {"peer": kept}}))
    link = Watched(folder=tmp_path)
    link.see()
    assert read_highest(link) == highest


def test_an_alarm_after_a_restart_makes_the_keys_of_the_whole_downtime_suspect(tmp_path):
    link = with_baseline(folder=tmp_path)
    start_s = link.now_s
    link = restart(link, 600)
    assert link.see(0.057) == [(RISE, MAJOR)]
    view = link.monitor.view("peer")
    assert [view.is_suspect(start_s + offset_s, start_s + offset_s) for offset_s in (-1, 1)] == [False, True]


@pytest.mark.parametrize("qber", [nan, -0.1, 1.5])
def test_an_invalid_qber_counts_as_the_worst(qber: float) -> None:
    link = Watched()
    link.see_all([0.01, qber, 0.01])
    assert read_highest(link) == 1


def test_a_baseline_of_0_from_an_earlier_release_is_learned_again(tmp_path: Path) -> None:
    blocked = Alarm("peer", RISE, MAJOR, 900.0, 900.0, "QBER is 3.30%; the baseline of this link is 0.00%")
    kept = LinkHistory(Baseline(0.0, 5, 800.0), [blocked], [Suspicion(800.0)], [LinkSample(800.0, qber=0.0)])
    HistoryFile(tmp_path).write(History({"peer": kept}))
    watched = Watched(folder=tmp_path)
    assert watched.see_all([BASELINE] * 10) == [(RISE, CLEARED)]
    view = watched.monitor.view("peer")
    assert view.baseline == pytest.approx(BASELINE)
    assert (view.is_suspect(1_000, 1_000), view.is_suspect(watched.now_s, watched.now_s)) == (True, False)


def test_a_reset_of_the_baseline_survives_a_restart_and_clears_no_other_alarm(tmp_path: Path) -> None:
    watched = with_baseline(folder=tmp_path)
    watched.see(0.2)
    watched.monitor.reset_baseline(watched.monitor.view("peer"), "operator", watched.now_s)
    view = Watched(folder=tmp_path).monitor.view("peer")
    assert (view.baseline, [alarm.kind for alarm in view.raised]) == (None, [HIGH])
    assert view.is_suspect(watched.now_s + 60, watched.now_s + 60)
