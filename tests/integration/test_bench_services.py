"""The benchmark of services with leased keys, with a few services, on a real cluster."""

import pytest

from qkms_chaos.bench.clients import services

pytestmark = pytest.mark.slow


@pytest.mark.cluster
def test_every_service_renews_its_lease(tmp_path, monkeypatch):
    monkeypatch.setattr(services, "PERIOD_S", 1.0)
    result = services.bench_services(tmp_path / "cluster", 20, 5.0, print)
    assert (result.services, result.refused, result.lost) == (20, 0, 0)
    assert result.renewed_per_s > 0
    assert result.connect_ms > 0
