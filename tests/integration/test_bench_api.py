"""The benchmark of calls with short loads, on real nodes."""

import shutil
from dataclasses import replace

import pytest

from qkms.tls import HYBRID_GROUP
from qkms_chaos.bench.api.command import Settings, bench_api
from qkms_chaos.bench.api.servers import CRYPTO, PEER, TRANSIT, single_node
from qkms_chaos.bench.api.vault import installed
from qkms_chaos.bench.api.work import WORK
from qkms_chaos.bench.measure.load import CallsRefused

pytestmark = [pytest.mark.slow, pytest.mark.cluster]


def test_every_kind_of_work_is_measured(tmp_path):
    peer = installed()
    single, cluster = bench_api(tmp_path, Settings(seconds=0.1, repetitions=1, connections=4), peer)
    assert list(single) == [work.title for work in WORK.values()]
    for row in single.values():
        assert set(row) == {TRANSIT, CRYPTO, *([PEER] if peer else [])}
        assert {cell.cost.group for cell in row.values()} == {HYBRID_GROUP}
    assert "RotateKey, one at a time" in cluster
    costs = [cell.cost for row in (single | cluster).values() for cell in row.values()]
    assert all(cost.per_s > 0 and cost.p99_ms > 0 and cost.peak_bytes > 0 for cost in costs)


def test_failed_calls_are_not_counted(tmp_path):
    """Not even the items of a gRPC batch, whose own status is OK."""
    batch = WORK["batch"]
    message = type(batch.message).FromString(batch.message.SerializeToString().replace(b"keys/aes", b"keys/xyz"))
    with single_node(tmp_path) as targets:
        for target in targets.values():
            with pytest.raises(CallsRefused):
                target.measure(replace(batch, path="encrypt/p256", message=message), 1, 0.1)


@pytest.mark.skipif(not shutil.which("wrk"), reason="wrk is not installed")
def test_wrk_counts_only_calls_that_succeed(tmp_path):
    with single_node(tmp_path) as targets:
        target = replace(targets[TRANSIT], uses_wrk=True)
        cost = target.measure(WORK["context"], 2, 1)
        assert min(cost.per_s, cost.cpu_us, cost.p99_ms) > 0
        with pytest.raises(CallsRefused, match=r"(\d+) of \1 calls failed"):
            target.measure(replace(WORK["encrypt"], path="encrypt/p256"), 2, 1)
