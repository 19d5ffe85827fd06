"""The listener: who calls, which connections stay, and what happens when certificates and CAs change."""

import asyncio
import hashlib
import select
import socket
import ssl
import struct
from contextlib import ExitStack
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest
import uvloop
from structlog.testing import capture_logs

from basics.eventually import eventually
from protocols.listening import is_closed, listening
from qkms import tls
from qkms.pki.development import DevelopmentPki, Identity
from qkms_dev.cluster.waits import patient
from qkms_node.access.identity import ExternalNames
from qkms_node.frontends import connection, connection_limit, listener
from qkms_node.frontends.connection import ListenerProtocol
from qkms_node.frontends.connection_limit import ConnectionLimit

DROPPED = "qkms_connections_dropped_total"


class Echo(ListenerProtocol):
    callers = []

    def connection_made(self, transport):
        self.transport = transport
        self.callers.append(transport.get_extra_info("caller"))

    def data_received(self, data):
        self.transport.write(data)

    def drain(self):
        self.transport.close()


@pytest.fixture(autouse=True)
def quick(monkeypatch):
    monkeypatch.setattr(listener, "SWEEP_S", 0.02)
    Echo.callers.clear()


async def echoes(streams):
    reader, writer = streams
    writer.write(b"x")
    return not await is_closed(reader)


async def opened(served, name, authority=None):
    streams = await served.connect(served.client(name, authority))
    assert await echoes(streams)
    return streams


async def schedule_handshake(served, name):
    """Connects with the hybrid group, which `ssl` may lack, and sends a byte with the last handshake message."""
    files = served.authority.issue(Identity("service", name))
    session = tls.Session(tls.client_context([files.ca], files.certificate, files.private_key), "127.0.0.1")
    reader, writer = await served.connect()
    session.receive(b"")
    while not session.established:
        writer.write(session.drain())
        session.receive(await reader.read(65_536))
    writer.write(session.drain() + session.send(b"x"))
    assert session.receive(await reader.read(65_536)) == b"x"


async def test_caller_comes_from_the_certificate(tmp_path):
    async with listening(tmp_path, Echo) as served:
        end = datetime.now(UTC).replace(microsecond=0) + timedelta(days=60)
        served.authority.issue(Identity("service", "alice"), not_after=end)
        await schedule_handshake(served, "alice")
        assert served.metric("qkms_tls_handshakes_total", group=tls.HYBRID_GROUP) == 1
    [caller] = Echo.callers
    anchor = hashlib.sha256(ssl.PEM_cert_to_DER_cert(served.ca.read_text())).hexdigest()
    assert (caller.listener, caller.principal) == ("test", Identity("service", "alice").uri)
    assert (caller.expires_s, caller.issuer, caller.tls_group) == (end.timestamp(), anchor, tls.HYBRID_GROUP)


async def test_hybrid_group_can_be_required(tmp_path):
    async with listening(tmp_path, Echo, require_hybrid=True) as served:
        await schedule_handshake(served, "alice")
        classical = served.client("alice")
        classical.set_ecdh_curve("prime256v1")
        with pytest.raises(ssl.SSLError):
            await served.connect(classical)


async def test_silent_connections_make_room_oldest_first(tmp_path):
    async with listening(tmp_path, Echo, limit=8) as served:
        known = await opened(served, "alice")
        silent = [await served.connect() for _ in range(30)]
        assert await echoes(known)
        await opened(served, "bob")
        assert (served.metric("qkms_connections"), served.metric(DROPPED, reason="full")) == (8, 24)
        assert all([await is_closed(reader) for reader, _ in silent[:24]])
        assert served.metric("qkms_tls_handshake_failures_total") == 0


def test_flood_at_one_listener_spares_the_handshakes_at_another(monkeypatch):
    monkeypatch.setattr(connection_limit, "MAX_UNAUTHENTICATED", 4)
    limit = ConnectionLimit(1_000)
    assert limit.add("kmip", "handshake") is None
    surplus = []
    for number in range(10):
        if (oldest := limit.add("vault", number)) is not None:
            limit.remove("vault", oldest)
            surplus.append(oldest)
    assert surplus == list(range(7))


async def test_one_principal_gets_three_quarters(tmp_path):
    async with listening(tmp_path, Echo, limit=4) as served:
        first, *_ = [await opened(served, "alice") for _ in range(3)]
        assert not await echoes(await served.connect(served.client("alice")))
        assert served.metric(DROPPED, reason="share") == 1
        await opened(served, "bob")
        assert await is_closed((await served.connect())[0]), "nothing can make room"
        first[1].transport.abort()
        await eventually(lambda: served.metric("qkms_connections") == 3)
        await opened(served, "alice")


async def test_handshakes_and_idle_connections_time_out(tmp_path, monkeypatch):
    async with listening(tmp_path, Echo, idle_s=0.5) as served:
        reader, _ = await served.connect(served.client("alice"))
        assert await is_closed(reader)
        assert served.metric(DROPPED, reason="idle") == 1
    monkeypatch.setattr(connection, "HANDSHAKE_S", 0.05)
    async with listening(tmp_path, Echo) as served:
        assert await is_closed((await served.connect())[0])
        assert served.metric(DROPPED, reason="timeout") == 1


async def test_handshakes_take_turns_with_other_work(tmp_path, monkeypatch):
    monkeypatch.setattr(listener, "HANDSHAKES_PER_TURN_S", 0.0)
    async with listening(tmp_path, Echo) as served:
        session = tls.Session(tls.client_context([served.ca]))
        session.receive(b"")
        hello = session.drain()
        peers = [socket.create_connection(("127.0.0.1", served.port)) for _ in range(20)]
        await eventually(lambda: served.metric("qkms_connections") == 20)
        for peer in peers:
            peer.sendall(hello)
            peer.setblocking(False)
        turns = 0
        while peers:
            turns += 1
            await asyncio.sleep(0)
            for peer in select.select(peers, [], [], 0)[0]:
                peers.remove(peer)
                peer.close()
    assert turns >= 20


async def test_a_burst_of_handshakes_does_not_evict_itself(tmp_path, monkeypatch):
    monkeypatch.setattr(listener, "HANDSHAKES_PER_TURN_S", 0.0)
    async with listening(tmp_path, Echo, limit=64) as served:
        session = tls.Session(tls.client_context([served.ca]), "127.0.0.1")
        session.receive(b"")
        hello = session.drain()
        loop = asyncio.get_running_loop()
        with ExitStack() as held:
            burst = [held.enter_context(socket.create_connection(("127.0.0.1", served.port))) for _ in range(120)]
            for each in burst:
                each.sendall(hello)
                each.setblocking(False)
            assert all([await loop.sock_recv(each, 1) for each in burst])


async def test_removing_a_ca_closes_its_connections(tmp_path):
    async with listening(tmp_path, Echo) as served:
        own = served.ca.read_bytes()
        other = DevelopmentPki(tmp_path / "other", "other CA")
        served.ca.write_bytes(own + other.certificate_path.read_bytes())
        staying = await opened(served, "alice")
        leaving = await opened(served, "bob", other)
        served.ca.write_bytes(b"damaged")
        assert await echoes(await opened(served, "bob", other)), "the previous file stays in force"
        served.ca.write_bytes(own)
        assert await is_closed(leaving[0])
        assert await echoes(staying)
        assert not await echoes(await served.connect(served.client("bob", other)))


@pytest.mark.parametrize("left", [None, "", "# Vendor CA\n", "# -----BEGIN CERTIFICATE-----\n# MIIB\n"])
async def test_last_client_ca_can_be_withdrawn(tmp_path, left):
    async with listening(tmp_path, Echo, external=ExternalNames("test", "cn", ("*",))) as served:
        reader, _ = await opened(served, "alice")
        served.ca.unlink() if left is None else served.ca.write_text(left)
        assert await is_closed(reader)
        assert not await echoes(await served.connect(served.client("alice")))


async def test_expiry_closes_an_idle_connection(tmp_path, monkeypatch):
    async with listening(tmp_path, Echo) as served:
        monkeypatch.setattr(listener, "EXPIRED_S", 0.0)
        staying = await opened(served, "bob")
        context = served.client()
        end = datetime.now(UTC) + timedelta(seconds=1 + patient(0.5))
        files = served.authority.issue(Identity("service", "alice"), not_after=end)
        context.load_cert_chain(files.certificate, files.private_key)
        expiring = await served.connect(context)
        assert await echoes(expiring)
        assert await is_closed(expiring[0])
        assert await echoes(staying)
        assert served.metric(DROPPED, reason="expired") == 1


async def test_failed_handshakes_are_logged_at_a_limited_rate(tmp_path, monkeypatch):
    monkeypatch.setattr(listener, "LOG_WINDOW_S", 3_600)
    async with listening(tmp_path, Echo) as served:
        with capture_logs() as logged:
            assert not await echoes(
                await served.connect(served.client("bob", DevelopmentPki(tmp_path / "b", "b")))
            )
            for _ in range(30):
                reader, writer = await served.connect()
                writer.write(b"GET / HTTP/1.1\r\n\r\n")
                await reader.read()
        assert served.metric("qkms_tls_handshake_failures_total") == 31
    assert [line["event"] for line in logged] == ["listener.handshake_failed"] * listener.MAX_LOGGED
    assert (logged[0]["listener"], logged[0]["peer"].partition(":")[0]) == ("test", "127.0.0.1")
    assert "unable to get local issuer certificate" in logged[0]["reason"]
    assert logged[1]["reason"] == "http request"


def test_names_of_another_ca_have_one_share_of_the_connections():
    limit = ConnectionLimit(8)

    def admits(connection, principal):
        return limit.add("kmip", connection) is None and limit.authenticate("kmip", connection, principal)

    assert [admits(number, f"external:kmip/array-{number}") for number in range(7)] == [True] * 6 + [False]
    assert admits(7, "alice")
    limit.remove("kmip", 0)
    assert admits(8, "external:kmip/array-8")


@pytest.mark.parametrize("check", ["_check_times", "_check_trust"])
async def test_a_connection_that_cannot_be_checked_is_cut_alone(tmp_path, monkeypatch, check):
    original = getattr(listener.Listener, check)

    def fail_for_bob(self, checked, *arguments):
        if checked.get_extra_info("caller").principal.endswith("bob"):
            raise LookupError
        return original(self, checked, *arguments)

    async with listening(tmp_path, Echo) as served:
        bob, _ = await opened(served, "bob")
        alice = await opened(served, "alice")
        monkeypatch.setattr(listener.Listener, check, fail_for_bob)
        with served.ca.open("a") as file:
            file.write("\n")
        assert await is_closed(bob)
        assert await echoes(alice)
        assert not served.listener.sweeper.done()


@pytest.mark.parametrize("stage", ["handshake", "request", "request, then closed"])
def test_a_reset_is_noticed_although_uvloop_reports_it_only_once(tmp_path, monkeypatch, stage):
    monkeypatch.setattr(connection, "HANDSHAKE_S", 3_600)
    monkeypatch.setattr(Echo, "data_received", lambda *_: None)

    def connect(served):
        sock = socket.create_connection(("127.0.0.1", served.port))
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        return (
            sock if stage == "handshake" else served.client("alice").wrap_socket(sock, server_hostname="127.0.0.1")
        )

    async def reset():
        async with listening(tmp_path, Echo) as served:
            with await asyncio.to_thread(connect, served) as sock:
                await eventually(lambda: served.listener._open if stage == "handshake" else Echo.callers)
                [accepted] = served.listener._open
                sock.send(b"\x16")  # the node reads this instead of the error
            if stage == "request, then closed":
                await asyncio.sleep(0.002)
                accepted.session = None  # like a listener without TLS, which sends nothing when it closes
                accepted.close()
            await eventually(lambda: not served.metric("qkms_connections"))

    uvloop.run(reset())


async def test_an_idle_connection_that_does_not_drain_is_cut(tmp_path, monkeypatch):
    monkeypatch.setattr(listener, "DRAIN_S", 0.05)
    monkeypatch.setattr(Echo, "drain", lambda _: None)
    async with listening(tmp_path, Echo) as served:
        reader, _ = await opened(served, "alice")
        served.listener.settings = replace(served.listener.settings, idle_s=0.05)
        assert await is_closed(reader)


async def test_the_end_of_a_handshake_is_acknowledged_at_once(tmp_path, monkeypatch):
    """Linux delays its ACKs once a connection has answered a message, and TCP_QUICKACK then reads as 0."""
    modes = []
    monkeypatch.setattr(
        Echo,
        "connection_made",
        lambda _, transport: modes.append(transport._socket.getsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK)),
    )
    monkeypatch.setattr(Echo, "drain", lambda _: None)
    async with listening(tmp_path, Echo) as served:
        await served.connect(served.client("payments"))
        await eventually(lambda: modes)
    assert modes == [1]
