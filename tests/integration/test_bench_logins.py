"""The benchmark of logins, with a few hundred pods, on a real cluster."""

import pytest

from qkms_chaos.bench.clients import logins
from qkms_dev.cluster.waits import patient

pytestmark = pytest.mark.slow

PODS = 200


@pytest.mark.cluster
@pytest.mark.parametrize("vault", [False, True], ids=["sdk", "vault"])
def test_every_pod_gets_in_without_filling_the_ledger(tmp_path, monkeypatch, vault):
    monkeypatch.setattr(logins, "CALM_S", 0.1)
    result = logins.bench_logins(tmp_path / "cluster", PODS, vault, patient(90), print)
    assert (result.first_calls.count, result.join) == (PODS, "")
    assert not any(probe.failed for probe in result.during.values())
    growth = result.growth
    assert growth["tokens"] >= PODS if vault else growth["tokens"] == 0
    assert max(growth["revisions"] - growth["tokens"], growth["requests"], growth["certificates"]) < PODS / 5
    assert 1 <= result.key_fetches <= 3
    logins._show(result)
