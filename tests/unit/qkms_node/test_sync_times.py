"""Which syncs make a disk count as slow."""

from types import SimpleNamespace

import pytest

from qkms_node import sync_times


@pytest.fixture
def clock(monkeypatch):
    clock = SimpleNamespace(now=0.0, monotonic=lambda: clock.now)
    monkeypatch.setattr(sync_times, "time", clock)
    return clock


@pytest.mark.parametrize(
    ("times", "idle_s", "is_slow"),
    [
        ((5,), 0, False),
        ((5, 0.01, 5, 5), 0, False),
        ((0.2, 0.2, 0.2), 60, True),
        ((0.2, 0.2, 0.2, 0.01), 0, False),
        ((0.2, 0.2, 0.2), 400, False),
    ],
)
def test_only_recent_slow_syncs_in_a_row_count(clock, times, idle_s, is_slow):
    syncs = sync_times.SyncTimes()
    for seconds in times:
        with syncs:
            clock.now += seconds
    clock.now += idle_s
    assert bool(syncs.describe_problem("the file")) is is_slow


def test_a_sync_that_has_not_returned_is_named_after_a_while(clock):
    syncs = sync_times.SyncTimes()
    with syncs:
        clock.now += 1
        assert not syncs.describe_problem("the file")
        clock.now += 6
        assert syncs.describe_problem("the file") == "a sync of the file has not returned for 7 s"
