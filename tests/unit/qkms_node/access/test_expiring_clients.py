"""A node announces the end of the certificates with which clients call it."""

import time
from datetime import UTC, datetime, timedelta

import grpc.aio
import pytest

from basics.eventually import eventually
from basics.grpc_errors import draw
from one_node.local_node import BOB, credentials, local_node
from qkms_client import AsyncClient, CertificateSelector
from qkms_node.access import expiring_clients
from qkms_node.access.expiring_clients import ExpiringClients, plan_notice
from qkms_node.api import screen
from qkms_node.ledger.certificates.records import CertificateId
from qkms_node.ledger.state import State

DAY = 86_400


@pytest.mark.parametrize(("lifetime", "left"), [(3_650, 30), (93, 30), (90, 29), (30, 9), (3, 0.5)])
def test_notice_is_a_month_ahead_but_after_the_time_for_a_renewal(lifetime, left):
    assert plan_notice(-lifetime * DAY, 0) == pytest.approx(-left * DAY)


def test_the_first_to_end_are_named_until_a_week_after_their_last_call(monkeypatch):
    clients = ExpiringClients()
    now = time.time()
    for number in range(expiring_clients.MAX_REMEMBERED + 1, 0, -1):
        clients.note_call(CertificateId(str(number), "01", f"sae-{number}", 1, ()), now + number * DAY + 60)
    monkeypatch.setattr(time, "time", lambda: now + 2 * DAY)
    [finding] = clients.list_findings(State())
    assert finding.startswith("certificate 01 of sae-1 has expired, at ")
    assert "sae-3 expires in 24 hours" in finding
    assert finding.endswith("; 997 more end later")
    monkeypatch.setattr(time, "time", lambda: now + 8 * DAY)
    assert clients.list_findings(State()) == []


def connect(node, address, days_left):
    end = datetime.now(UTC) + timedelta(days=days_left, hours=1)
    files = node.authority.issue(BOB, not_before=end - timedelta(days=365), not_after=end)
    return grpc.aio.secure_channel(address, credentials(files, files.ca))


async def list_announced(admin):
    return [each.message for each in (await admin.status()).findings if each.code == "client-certificate-expiring"]


@pytest.mark.node
@pytest.mark.parametrize("listener", ["listen", "crypto_listen"])
async def test_a_certificate_is_announced_until_it_is_replaced(tmp_path, monkeypatch, listener):
    async def is_quiet():
        return not await list_announced(admin)

    async with local_node(tmp_path) as node, AsyncClient(node.profile()) as admin:
        address = getattr(node.config.rpc, listener)
        await node.node.wait_root()
        async with connect(node, address, 29) as channel:
            assert await draw(channel) == "ok"
        monkeypatch.setattr(expiring_clients, "REPLACED_S", 0)
        [message] = await list_announced(admin)
        assert f"of {BOB.uri} expires in 29 days" in message
        async with connect(node, address, 31) as channel:
            assert await draw(channel) == "ok"
        await eventually(is_quiet)


@pytest.mark.node
async def test_an_open_connection_is_announced_when_its_time_comes_until_it_is_revoked(tmp_path, monkeypatch):
    async def call_and_look():
        assert await draw(channel) == "ok"
        return await list_announced(admin)

    async with (
        local_node(tmp_path) as node,
        AsyncClient(node.profile()) as admin,
        connect(node, node.config.rpc.crypto_listen, 31) as channel,
    ):
        await node.node.wait_root()
        assert not await call_and_look()
        monkeypatch.setattr(screen, "time", type("Later", (), {"time": lambda: time.time() + 2 * DAY}))
        await eventually(call_and_look)
        await admin.revoke_certificates(CertificateSelector(principal=BOB.uri))
        assert not await list_announced(admin)
