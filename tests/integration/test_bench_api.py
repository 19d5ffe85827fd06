"""The benchmark of calls with short loads, on real nodes."""

import shutil
from dataclasses import replace

import pytest

from qkms.tls import HYBRID_GROUP
from qkms_chaos.bench.api import audit, sdk
from qkms_chaos.bench.api.command import Settings, bench_api
from qkms_chaos.bench.api.overload import bench_overload, format_overload
from qkms_chaos.bench.api.servers import CRYPTO, PEER, TRANSIT, single_node
from qkms_chaos.bench.api.vault import installed
from qkms_chaos.bench.api.work import WORK
from qkms_chaos.bench.measure import load
from qkms_chaos.bench.measure.load import CallsRefused

pytestmark = [pytest.mark.slow, pytest.mark.cluster]


@pytest.fixture(scope="module")
def targets(tmp_path_factory):
    with single_node(tmp_path_factory.mktemp("node")) as started:
        yield started


def test_every_kind_of_work_is_measured(tmp_path, monkeypatch):
    monkeypatch.setattr(load, "WARM_UP_S", 0)
    monkeypatch.setattr(audit, "RECORDS", 100)
    monkeypatch.setattr(sdk, "CALLS_PER_TASK", 1)
    monkeypatch.setattr(sdk, "CUSTOMERS", 3)
    peer = installed()
    single, cluster = bench_api(tmp_path, Settings(seconds=0.02, repetitions=1, connections=4), peer)
    assert list(single)[:-4] == [*(work.title for work in WORK.values()), *sdk.ITEMS]
    assert set(single["batch of 500 encryptions"]) == {"qkms", *(["hvac"] if peer else [])}
    assert single["list the audit, per record"]["qkms"].ratio > 0
    for row in (single[work.title] for work in WORK.values()):
        assert set(row) == {TRANSIT, CRYPTO, *([PEER] if peer else [])}
        assert {cell.cost.group for cell in row.values()} == {HYBRID_GROUP}
    assert "RotateKey, one at a time" in cluster
    assert set(cluster["new keys through transit, 16 at a time"]) == {"qkms", *([PEER] if peer else [])}
    for row in (single | cluster).values():
        for name, cell in row.items():
            assert min(cell.cost.per_s, cell.cost.p99_ms) > 0
            assert (cell.cost.peak_bytes > 0) == (name not in ("Tink", "gzip, json")), "these have no server"


@pytest.mark.soak(reason="the scenario overload runs the same load")
def test_an_overload_is_measured_at_each_server(tmp_path):
    """The scenario `overload` covers the same load on the nodes."""
    surges = bench_overload(tmp_path, installed(), 0.05, lambda _: None)
    assert format_overload(surges).row_count == (4 if installed() else 2)
    assert all(0 < loads[1].succeeded < loads[3].succeeded for loads in surges.values())


def test_failed_calls_are_not_counted(targets):
    """Not even the items of a gRPC batch, whose own status is OK."""
    batch = WORK["batch"]
    message = type(batch.message).FromString(batch.message.SerializeToString().replace(b"keys/aes", b"keys/xyz"))
    for target in targets.values():
        with pytest.raises(CallsRefused):
            target.measure(replace(batch, path="encrypt/p256", message=message), 1, 0.1)


@pytest.mark.skipif(not shutil.which("wrk"), reason="wrk is not installed")
def test_wrk_counts_only_calls_that_succeed(targets):
    target = replace(targets[TRANSIT], uses_wrk=True)
    cost = target.measure(WORK["context"], 2, 1)
    assert min(cost.per_s, cost.cpu_us, cost.p99_ms) > 0
    with pytest.raises(CallsRefused, match=r"(\d+) of \1 calls failed"):
        target.measure(replace(WORK["encrypt"], path="encrypt/p256"), 2, 1)
