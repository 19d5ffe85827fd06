"""The benchmark of a fleet, with a few busy services and short events, on a real cluster with whole cores."""

import pytest

from qkms_chaos.bench.fleet import health, run
from qkms_chaos.bench.fleet.services import Workload
from qkms_dev.cluster.waits import patient

pytestmark = pytest.mark.slow


@pytest.mark.cluster
def test_a_small_fleet_is_well_after_every_event(tmp_path, monkeypatch):
    for name in ("DOWN_S", "HANG_S", "COUNT_S"):
        monkeypatch.setattr(run, name, 0.25)
    monkeypatch.setattr(health, "WINDOW_S", 1.0)
    plan = run.Plan(4, 1.0, run.EVENTS, 1.5, patient(60), Workload(calls_per_s=4, leased_per_s=8, lease_s=1))

    result = run.bench_services(tmp_path / "cluster", plan, None, print)

    assert [event for event, each in result.recoveries.items() if each.well_after_s] == [
        "start",
        "restart",
        "hang",
    ]
    assert result.skipped == []
    assert result.renewed_per_s > 0
    assert result.cores > 0
    assert result.idle_cores is not None
