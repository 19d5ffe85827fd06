"""Metrics over TLS: who may read them, from which certificate, and what slow clients can do."""

import asyncio
import json
import socket
import ssl
import threading
from collections.abc import Iterator
from pathlib import Path

import httpx
import pytest

from eventually import eventually
from local_node import ALICE, BOB, LocalNode, local_node
from qkms_chaos.cluster.ports import free_ports
from qkms_chaos.cluster.waits import patient
from qkms_client import AsyncClient
from qkms_client.access_types import AuditChain, AuditRecord
from qkms_node.config_sections import MetricsSection, Rule
from qkms_node.frontends.metrics import bounded_server
from qkms_node.frontends.metrics.bounded_server import MAX_OPEN, BoundedServer
from qkms_node.pki import Authority, Identity

RULES = (
    Rule(principals=(ALICE.uri,), actions=("metrics.read", "audit.query", "cluster.status")),
    Rule(principals=(BOB.uri,), actions=("keys.*", "crypto.*")),
)


@pytest.fixture
def metrics() -> MetricsSection:
    plain, secured = free_ports(2)
    return MetricsSection(listen=f"127.0.0.1:{plain}", tls_listen=f"127.0.0.1:{secured}")


def trusting(node: LocalNode, identity: Identity | None = None, issuer: Authority | None = None) -> ssl.SSLContext:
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
        for stranger, why in (
            (trusting(node), "alert certificate required"),
            (trusting(node, ALICE, Authority(tmp_path / "other")), "alert (unknown ca|decrypt error)"),
        ):
            with pytest.raises(ssl.SSLError, match=why):
                await get(node, "/metrics", stranger)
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


@pytest.fixture
def server() -> Iterator[BoundedServer]:
    """A server that answers every request with `served`."""
    server = BoundedServer("127.0.0.1", 0, None)

    def answer(environ: object, start_response: object) -> list[bytes]:
        assert callable(start_response)
        start_response("200 OK", [])
        return [b"served"]

    server.set_app(answer)
    thread = threading.Thread(target=server.serve_forever)
    thread.start()
    yield server
    server.shutdown()
    server.server_close()
    thread.join()


def connected(server: BoundedServer) -> socket.socket:
    return socket.create_connection(("127.0.0.1", server.server_port), patient(10))


def test_idle_connections_do_not_keep_out_a_scrape(server: BoundedServer) -> None:
    idle = [connected(server) for _ in range(2 * MAX_OPEN)]
    assert httpx.get(f"http://127.0.0.1:{server.server_port}/", timeout=patient(10)).text == "served"
    assert idle[0].recv(1) == b"", "the oldest is cut"
    for connection in idle:
        connection.close()


async def test_a_client_that_sends_slowly_is_cut(server: BoundedServer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bounded_server, "DEADLINE_S", 0.2)
    with connected(server) as slow:
        slow.setblocking(False)

        async def cut() -> bool:
            try:
                slow.send(b"G")
                return slow.recv(1) == b""
            except BlockingIOError:
                return False
            except OSError:
                return True

        await eventually(cut)
