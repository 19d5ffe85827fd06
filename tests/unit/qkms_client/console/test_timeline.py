"""The timeline shows when each version was the primary one."""

from datetime import UTC, datetime, timedelta
from xml.etree import ElementTree

from qkms_client.console.timeline import LEFT, WIDTH, draw_versions
from qkms_client.types import Grade, KeyVersion, VersionState

BEGIN = datetime(2026, 1, 1, tzinfo=UTC)
DAYS = 30


def version(number, state, *days):
    times = [None if day is None else BEGIN + timedelta(days=day) for day in (*days, None, None)[:3]]
    return KeyVersion(f"keys/a/versions/{number}", number, state, Grade.PQC, 1, *times, ())


def read_bars(*versions):
    drawn = ElementTree.fromstring(draw_versions(versions, BEGIN + timedelta(days=DAYS)))  # noqa: S314

    def to_day(x):
        return round((x - LEFT) * DAYS / (WIDTH - LEFT - 4))

    return [
        (
            bar.find("title").text,
            to_day(float(bar.get("x"))),
            to_day(float(bar.get("x")) + float(bar.get("width"))),
        )
        for bar in drawn.findall("rect")
    ]


def test_an_aborted_version_does_not_prolong_its_predecessor():
    assert read_bars(
        version(1, VersionState.DEACTIVATED, 0, 0),
        version(2, VersionState.DESTROYED, 5, None, 8),
        version(31_000_000, VersionState.ACTIVE, 10, 12),
        version(31_000_001, VersionState.PRE_ACTIVATION, 20),
    ) == [
        ("pre activation", 20, 30),
        ("active", 10, 30),
        ("primary", 12, 30),
        ("aborted", 5, 8),
        ("deactivated", 0, 30),
        ("primary", 0, 12),
    ]


def test_a_destroyed_version_without_a_successor_ends():
    assert read_bars(version(1, VersionState.DESTROYED, 0, 0, 9)) == [("destroyed", 0, 9), ("primary", 0, 9)]
