"""Metrics over TLS: who may read them, from which certificate, and what slow clients can do."""

import asyncio
import json
import os
import socket
import ssl
from pathlib import Path

import httpx
import pytest

from basics.eventually import eventually
from one_node.local_node import ALICE, BOB, LocalNode, local_node
from protocols.listening import is_closed
from qkms.pki.development import DevelopmentPki, Identity
from qkms_client import AsyncClient, QkmsError
from qkms_client.types.access import AuditChain, AuditRecord
from qkms_dev.cluster.ports import free_ports
from qkms_dev.cluster.waits import patient
from qkms_node.config.sections import MetricsSection, Rule
from qkms_node.frontends.descriptors import METRICS_CONNECTIONS

pytestmark = pytest.mark.node

RULES = (
    Rule(principals=(ALICE.uri,), actions=("metrics.read", "audit.query", "cluster.status")),
    Rule(principals=(BOB.uri,), actions=("keys.*", "crypto.*"), keys=("*",)),
)


@pytest.fixture
def metrics() -> MetricsSection:
    plain, secured = free_ports(2)
    return MetricsSection(listen=f"127.0.0.1:{plain}", tls_listen=f"127.0.0.1:{secured}")


def trusting(
    node: LocalNode, identity: Identity | None = None, issuer: DevelopmentPki | None = None
) -> ssl.SSLContext:
    """A client's context, with a certificate for `identity` if there is one."""
    context = ssl.create_default_context(cafile=node.authority.certificate_path)
    if identity is not None:
        material = (issuer or node.authority).issue(identity)
        context.load_cert_chain(material.certificate, material.private_key)
    return context


async def get(node: LocalNode, path: str, context: ssl.SSLContext) -> httpx.Response:
    assert node.config.metrics is not None
    url = f"https://{node.config.metrics.tls_listen}{path}"
    async with httpx.AsyncClient(verify=context, timeout=patient(10)) as client:
        return await client.get(url)


async def test_only_callers_with_the_right_can_read(tmp_path: Path, metrics: MetricsSection) -> None:
    async with local_node(tmp_path, rules=RULES, metrics=metrics) as node:
        alice, bob = trusting(node, ALICE), trusting(node, BOB)
        assert "qkms_raft_term" in (await get(node, "/metrics", alice)).text
        assert (await get(node, "/health/live", alice)).json() == {"live": True}
        for path in ("/metrics", "/health/live", "/other"):
            refused = await get(node, path, bob)
            assert refused.status_code == 403
            assert BOB.uri in json.loads(refused.text)["error"]
        for outsider, why in (
            (trusting(node), "alert certificate required"),
            (trusting(node, ALICE, DevelopmentPki(tmp_path / "other")), "alert (unknown ca|decrypt error)"),
        ):
            with pytest.raises(ssl.SSLError, match=why):
                await get(node, "/metrics", outsider)
        async with AsyncClient(node.profile()) as kms:

            async def recorded() -> list[AuditRecord]:
                return [r async for r in kms.query_audit(AuditChain.CALLS, node="node-1", method="metrics/read")]

            found = await eventually(recorded)  # a refusal does not wait for its record
    assert {(record.principal, record.code) for record in found} == {(BOB.uri, "PERMISSION_DENIED")}


def renew(node: LocalNode) -> None:
    node.config.tls.certificate.unlink()
    node.authority.issue(Identity("node", "node-1"))


async def test_a_renewed_certificate_is_used_without_a_restart(tmp_path: Path, metrics: MetricsSection) -> None:
    async with local_node(tmp_path, rules=RULES, metrics=metrics) as node:
        context = trusting(node, ALICE)

        def shown() -> bytes | None:
            host, _, port = str(metrics.tls_listen).rpartition(":")
            with (
                socket.create_connection((host, int(port)), patient(10)) as plain,
                context.wrap_socket(plain, server_hostname=host) as secured,
            ):
                return secured.getpeercert(binary_form=True)

        before = await asyncio.to_thread(shown)
        renew(node)
        after = await asyncio.to_thread(shown)
    assert None not in (before, after)
    assert before != after


async def test_idle_connections_do_not_keep_out_a_scrape(tmp_path: Path, metrics: MetricsSection) -> None:
    async with local_node(tmp_path, rules=RULES, metrics=metrics) as node:
        host, _, port = str(metrics.tls_listen).rpartition(":")
        bob = trusting(node, BOB)
        idle = [await asyncio.open_connection(host, int(port), ssl=bob) for _ in range(METRICS_CONNECTIONS + 1)]
        assert (await get(node, "/metrics", trusting(node, ALICE))).status_code == 200
        assert await is_closed(idle[0][0]), "the oldest is cut"
        for _, writer in idle:
            writer.transport.abort()


async def test_scrapes_need_no_audit_and_leave_no_record(
    tmp_path: Path, metrics: MetricsSection, monkeypatch: pytest.MonkeyPatch
) -> None:
    def full(descriptor: int) -> None:
        raise OSError(28, "No space left on device")

    async with local_node(tmp_path, rules=RULES, metrics=metrics) as node:
        alice = trusting(node, ALICE)
        answer = await get(node, "/metrics?name[]=qkms_connections&name[]=qkms_raft_term", alice)
        assert answer.headers["content-encoding"] == "gzip"
        assert 'qkms_connections{listener="metrics"} 1.0' in answer.text
        assert "\nqkms_raft_term " in answer.text
        assert "qkms_health" not in answer.text
        with monkeypatch.context() as patch:
            patch.setattr(os, "fdatasync", full)
            async with AsyncClient(node.profile(BOB)) as kms:
                with pytest.raises(QkmsError):
                    await kms.random_bytes(1, timeout=1)
            await eventually(lambda: node.node.base.calls.failure)
            assert "qkms_raft_term" in (await get(node, "/metrics", alice)).text
            assert (await get(node, "/health/live", alice)).status_code == 200
    assert not any(b"metrics/read" in file.read_bytes() for file in (tmp_path / "data/audit").glob("calls-*"))
