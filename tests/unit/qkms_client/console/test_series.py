"""Charts cover a day with few points, and rates tell the caller's errors from the cluster's."""

from datetime import UTC, datetime, timedelta

from qkms_client.console.frame.charts import downsample
from qkms_client.console.polling.series import Point, Series, compute_rates

BEGIN = datetime(2026, 1, 31, tzinfo=UTC)


def test_a_series_keeps_a_day_and_a_chart_shows_all_of_it():
    points = [Point(BEGIN + timedelta(seconds=2 * number), {}) for number in range(50_000)]
    day = Series(points).list_since(points[-1].time - timedelta(days=1))
    assert len(day) < 2_400
    assert day[-900:] == points[-900:]
    shown = downsample(day)
    assert len(shown) <= 600
    assert shown[-1] == points[-1]
    assert shown[-1].time - shown[0].time > timedelta(hours=23, minutes=50)
    assert downsample(points[:10]) == points[:10]


def test_rates_are_differences_of_counters():
    before = {"OK": 100, "KEY_NOT_FOUND": 1}
    after = {"OK": 120, "KEY_NOT_FOUND": 3, "PERMISSION_DENIED": 2, "NO_QUORUM": 4, "INTERNAL": 2}
    assert compute_rates(before, after, timedelta(seconds=2)) == {"requests": 15, "refused": 2, "failed": 3}
