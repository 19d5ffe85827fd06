"""Every health check, and `qkms status`, agrees with the calls about whether a node serves keys."""

import asyncio
import errno
from dataclasses import replace
from datetime import UTC, datetime
from functools import partial

import pytest
from grpc_health.v1 import health_pb2, health_pb2_grpc

from basics.eventually import eventually
from one_node.local_node import local_node
from protocols.frontend_node import frontend_node
from qkms.pki.development import Identity
from qkms_client import AsyncClient
from qkms_client.verdict.judge import judge
from qkms_client.verdict.members import list_expired, survey
from qkms_node.assembly import health
from qkms_node.audit.chain_files import ChainFiles
from qkms_node.config.sections import ClusterSection, LimitsSection
from sdk_rigs.statuses import NOW
from sdk_rigs.verdicts import CALLER, DAY, three

pytestmark = pytest.mark.node


@pytest.fixture(autouse=True)
def frequent_checks(monkeypatch):
    monkeypatch.setattr(health, "PERIOD_S", 0.01)


async def ask_all(node):
    """Returns the results by check, once the periodic ones are up to date."""
    await asyncio.sleep(2 * health.PERIOD_S)
    grpc = await health_pb2_grpc.HealthStub(node.rpc).Check(health_pb2.HealthCheckRequest(service="qkms.read"))
    verdict = survey({"node-1": await node.admin.status()})
    return {
        "vault": (await node.vault("sys/health", "GET")).is_success,
        "xks": (await node.xks("health")).is_success,
        "ping": (await node.plain.get(node.url("xks", "ping"))).is_success,
        "read": (await node.http.get(node.url("metrics", "health/read"))).is_success,
        "ready": (await node.http.get(node.url("metrics", "health/ready"))).is_success,
        "grpc": grpc.status == grpc.SERVING,
        "status": any(member.serves for member in verdict.members),
    }


async def assert_all(node, serves):
    results = await ask_all(node)
    assert results == dict.fromkeys(results, serves)


async def test_full_audit_disk(tmp_path, monkeypatch):
    def refuse(*_):
        raise OSError(errno.ENOSPC, "No space left on device")

    async with frontend_node(tmp_path) as node:
        await assert_all(node, True)
        monkeypatch.setattr(ChainFiles, "write", refuse)
        assert (await node.vault("transit/keys/a")).status_code == 503
        await assert_all(node, False)
        node.node.replica.cut()
        probes = "sys/health", "sys/health?haunhealthycode=200", "sys/health?sealedcode=204"
        assert [(await node.vault(probe, "GET")).status_code for probe in probes] == [503, 503, 204]


async def test_staleness_bound_that_only_a_barrier_meets(tmp_path, monkeypatch):
    async with frontend_node(tmp_path, limits=LimitsSection(default_max_staleness_ms=1)) as node:
        replica = node.node.replica
        status = replica.status
        monkeypatch.setattr(replica, "status", lambda: replace(status(), staleness_s=0.2))
        await assert_all(node, True)
        replica.cut()
        await assert_all(node, False)


async def test_node_that_awaits_its_restore(tmp_path, monkeypatch):
    monkeypatch.setattr("one_node.local_node.ClusterSection", partial(ClusterSection, await_restore=True))
    async with local_node(tmp_path) as local:
        await local.node.wait_root()
        await asyncio.sleep(2 * health.PERIOD_S)
        assert not any(local.node.base.metrics.health[check] for check in ("ready", "read", "write"))


async def test_node_that_drains(tmp_path):
    async with local_node(tmp_path) as local:
        metrics = local.node.base.metrics

        async def serves():
            return metrics.health["write"]

        await eventually(serves)
        await local.stop()
        assert not any(metrics.health[check] for check in ("ready", "read", "write"))


async def test_node_whose_certificate_has_expired(tmp_path):
    async def has_health(expected):
        return {local.node.base.metrics.health[check] for check in ("ready", "read", "write")} == {expected}

    async def find_expired():
        async with AsyncClient(local.profile()) as client:
            responses = await client.status_of_all(timeout=1)
        return list_expired(responses) and responses["node-1"]

    async with local_node(tmp_path) as local:
        await eventually(partial(has_health, True))
        now = datetime.now(UTC)
        local.authority.issue(Identity("node", "node-1"), not_before=now - 90 * DAY, not_after=now - DAY)
        await eventually(partial(has_health, False))
        await eventually(find_expired)
        error = await find_expired()
        local.authority.issue(Identity("node", "node-1"))
        await eventually(partial(has_health, True))

    for responses, codes in (
        ({"n3": error}, ["no-response"]),
        (three("up", "up", "down") | {"n3": error}, ["node-down"]),
        (three("up", "up", "behind nat") | {"n3": error}, ["node-unreachable"]),
        (three("up", "down", "down") | {"n2": error, "n3": error}, ["no-quorum", "node-down", "node-down"]),
    ):
        findings = judge(responses, NOW, CALLER).findings
        assert [each.name for each in findings if "n3" in each.subjects or "n2" in each.subjects] == codes
        assert all("cert renew" in each.advice and "Start" not in each.advice for each in findings)
