"""Figures in JSON and in Prometheus' text format: selectors, units, ranges and age."""

import json

import pytest

from qkms_qkd.telemetry.documents import MAX_METRIC_CHARACTERS, TelemetryError
from qkms_qkd.telemetry.figures import Layout, explain_doubt, read_figure

NOW_S = 1_800_000_000
LINKS = [{"id": "a/b", "qber": "2.5", "state": "ACTIVE"}, {"id": 7, "qber": 9, "state": "OFF"}, "other"]
METRICS = b"""# HELP qkd_qber Errors.
# TYPE qkd_qber counter
qkd_qber_limit{link="a-b"} 11
qkd_qber{end="alice",link="a-b"} 2.5
qkd_qber{end="alice",link="a-c"} 9 1799999990000
qkd_qber{end="alice",link="old"} 1 1799999000000
qkd_qber{end="alice",link="idle"} NaN
another{metric that is broken
qkd_up 1.0
"""


def read(document, selector, figure="qber", **settings):
    kind, raw = (
        ("prometheus", document) if isinstance(document, bytes) else ("json", json.dumps(document).encode())
    )
    return read_figure(Layout(kind, {figure: selector}, **settings), figure, raw, NOW_S)


@pytest.mark.parametrize(
    ("document", "selector", "qber"),
    [
        ({"links": LINKS}, "/links/0/qber", 0.025),
        ({"links": LINKS}, "/links/id=a~1b/qber", 0.025),
        ({"links": LINKS}, "/links/id=7/qber", 0.09),
        (METRICS, 'qkd_qber{link="a-b"}', 0.025),
        (METRICS, 'qkd_qber{link="a-c", end="alice"}', 0.09),
    ],
)
def test_a_selector_finds_the_value_of_its_link(document, selector, qber):
    assert read(document, selector, qber_unit="percent") == qber


@pytest.mark.parametrize(("unit", "expected"), [("bit/s", 2.5), ("kbit/s", 2_500), ("Mbit/s", 2_500_000)])
def test_key_rates_are_converted(unit, expected):
    assert read({"r": 2.5}, "/r", "key_rate", key_rate_unit=unit) == expected


def test_only_the_listed_states_mean_up():
    assert read(LINKS, "/0/state", "state", up=("passive", "active"))
    assert not read(LINKS, "/1/state", "state", up=("passive", "active"))
    assert read(METRICS, "qkd_up", "state", up=(1,))
    assert not read(METRICS, "qkd_up", "state", up=(10,))
    assert read([True], "/0", "state", up=(True,))


@pytest.mark.parametrize(
    ("document", "selector", "reason"),
    [
        (LINKS, "/id=gone/qber", "no matches at 'id=gone'"),
        (LINKS + LINKS, "/id=7/qber", "2 matches"),
        (LINKS, "/0", "not a single value"),
        (LINKS, "/0/qber", "over 100%; check qber_unit"),
        ([None], "/0", "is null"),
        *(([value], "/0", "not a number") for value in (-1, False, "", "n/a", "inf", 10**400)),
        (METRICS, "qkd_qber", "matches 4 series"),
        (METRICS, 'qkd_qber{link="a"}', "matches no series"),
        (METRICS, 'qkd_qber{link="idle"}', "not a number"),
        (METRICS, 'qkd_qber{link="old"}', "1000 s old"),
        (METRICS, "another", "not in Prometheus' text format"),
        pytest.param(b"q 0\n" * MAX_METRIC_CHARACTERS, "q", "characters", id="too many series"),
    ],
)
def test_a_doubtful_value_is_no_qber(document, selector, reason):
    with pytest.raises(TelemetryError, match=reason):
        read(document, selector)


@pytest.mark.parametrize(
    ("time", "reason"),
    [
        (NOW_S - 60, None),
        ("2027-01-15T09:00:00+01:00", None),
        (NOW_S - 61, "61 s old"),
        ("2027-01-15T07:00:00Z", "3600 s old"),
        (NOW_S * 1000, "in the future"),
        ("2027-01-15T08:00:00", "neither"),
    ],
)
def test_a_figure_is_as_old_as_its_time(time, reason):
    if reason is None:
        assert read([0.02, time], "/0", time="/1") == 0.02
    else:
        with pytest.raises(TelemetryError, match=reason):
            read([0.02, time], "/0", time="/1")


def test_json_may_begin_with_a_byte_order_mark():
    assert read_figure(Layout("json", {"qber": "/q"}), "qber", '{"q": 0.02}'.encode("utf-8-sig"), NOW_S) == 0.02


@pytest.mark.parametrize(("shown", "is_doubted"), [(0.003, True), (0.11, True), (0.28, False), (1.5, False)])
def test_only_the_fractions_of_a_working_link_are_doubted_as_percentages(shown, is_doubted):
    assert bool(explain_doubt(Layout("json", {}, qber_unit="percent"), shown / 100)) is is_doubted
