"""The status warns while many calls expire, but not after one burst of cancellations."""

import pytest

from basics.eventually import eventually
from one_node.local_node import local_node
from qkms_client import AsyncClient
from qkms_node.api.expiring_calls import ExpiringCalls

METHOD = "ClusterService/ListEndpoints"


@pytest.mark.parametrize(
    ("abandoned", "ended", "now_s", "warns"),
    [
        ((20, 20, 20), 200, 15, True),
        ((20, 20, 20, 1), 200, 19, True),
        ((20, 0, 20, 0, 20), 200, 25, True),
        ((20, 20, 20), 200, 14, False),
        ((20, 20, 20), 200, 35, False),
        ((20, 20, 20), 201, 15, False),
        ((0, 1_000, 1_000, 0), 0, 20, False),
        ((4, 4, 4), 4, 15, False),
    ],
    ids=["lasting", "continuing", "in waves", "too early", "over", "a small share", "one burst", "few"],
)
def test_only_a_lasting_and_large_share_of_expired_calls_is_reported(abandoned, ended, now_s, warns):
    calls = ExpiringCalls()
    for period, count in enumerate(abandoned):
        calls.count_ended(ended, 5 * period)
        for _ in range(count):
            calls.count_abandoned(METHOD, 5 * period)
    assert bool(calls.list_findings(now_s)) == warns


@pytest.mark.node
@pytest.mark.slow
async def test_the_status_names_the_method(tmp_path, monkeypatch):
    monkeypatch.setattr("qkms_node.api.expiring_calls.PERIOD_S", 0.3)
    async with local_node(tmp_path) as node, AsyncClient(node.profile()) as kms:
        api = node.node._listeners.api

        async def is_reported():
            for _ in range(20):
                api.pipeline.count_abandoned(api.list_rpcs()[METHOD])
            findings = (await kms.status()).findings
            return any(each.code == "calls-expire" and each.message.endswith(METHOD) for each in findings)

        await eventually(is_reported)
