"""The timeline shows when each version was the primary one, and which can be retired."""

from datetime import UTC, datetime, timedelta
from xml.etree import ElementTree

import pytest

from qkms_client.console.keys.timeline import SPAN, draw_versions
from qkms_client.console.keys.version_use import Need, Use, judge_use
from qkms_client.types import Grade, Key, KeyVersion, VersionState
from qkms_client.types.usage import Coverage, KeyUsage, VersionUsage

BEGIN = datetime(2026, 1, 1, tzinfo=UTC)
DAYS = 30


def version(number, state, *days):
    times = [None if day is None else BEGIN + timedelta(days=day) for day in (*days, None, None)[:3]]
    return KeyVersion(f"keys/a/versions/{number}", number, state, Grade.PQC, 1, *times, ())


def read_bars(*versions):
    uses = {each.version: Use(Need.UNKNOWN, "<b>") for each in versions}
    drawn = ElementTree.fromstring(draw_versions(versions, uses, BEGIN + timedelta(days=DAYS)))  # noqa: S314

    def to_day(x):
        return round(x * DAYS / SPAN)

    return [
        (
            bar.find("title").text,
            to_day(float(bar.get("x"))),
            to_day(float(bar.get("x")) + float(bar.get("width"))),
        )
        for bar in drawn.iter("rect")
    ]


def test_an_aborted_version_does_not_prolong_its_predecessor():
    assert read_bars(
        version(1, VersionState.DEACTIVATED, 0, 0),
        version(2, VersionState.DESTROYED, 5, None, 8),
        version(31_000_000, VersionState.ACTIVE, 10, 12),
        version(31_000_001, VersionState.PRE_ACTIVATION, 20),
    ) == [
        ("staged", 20, 30),
        ("active", 10, 30),
        ("primary", 12, 30),
        ("aborted", 5, 8),
        ("deactivated", 0, 30),
        ("primary", 0, 12),
    ]


def test_a_destroyed_version_without_a_successor_ends():
    assert read_bars(version(1, VersionState.DESTROYED, 0, 0, 9)) == [("destroyed", 0, 9), ("primary", 0, 9)]


def usage(since, *calls, is_truncated=False):
    """Each call is a version and a day."""
    times = [(number, BEGIN + timedelta(days=day)) for number, day in calls]
    uses = tuple(VersionUsage("a", number, "p", "Decrypt", time, time, 1, 0) for number, time in times)
    start = None if since is None else BEGIN + timedelta(days=since)
    return KeyUsage(uses, Coverage(start, (), (), {}), is_truncated, False)


@pytest.mark.parametrize(
    ("found", "need"),
    [
        (usage(0), Need.UNUSED),
        (usage(0, (1, 60), (2, 99)), Need.UNUSED),
        (usage(0, (1, 70)), Need.IN_USE),
        (usage(None, (1, 70)), Need.IN_USE),
        (usage(None), Need.UNKNOWN),
        (usage(90), Need.UNKNOWN),
        (usage(0, (None, 70)), Need.UNKNOWN),
        (usage(0, is_truncated=True), Need.UNKNOWN),
        (None, Need.UNKNOWN),
    ],
)
def test_only_complete_figures_show_that_a_version_can_be_retired(found, need):
    key = Key("keys/a", "AES_256_GCM", 2, 2, BEGIN, Grade.PQC, timedelta(0), {}, "", 1)
    old = version(1, VersionState.DEACTIVATED, 0, 0)
    assert judge_use(key, old, found, BEGIN + timedelta(days=100)).need is need
