"""Clients behind a load balancer that forgets idle connections without telling either end."""

import asyncio
from collections import Counter
from contextlib import AsyncExitStack, suppress
from dataclasses import replace
from functools import partial

import pytest

from basics.eventually import eventually
from one_node.local_node import local_node
from qkms.batchable import CRYPTO_PORT
from qkms_client.errors import DeadlineExceeded
from qkms_client.transport import sender
from qkms_client.transport.channels.connections import Connections, must_reconnect_after_cancel
from qkms_client.transport.flow import Event
from qkms_client.transport.members.node import Node
from qkms_client.transport.sender import MIN_RESPONSES
from qkms_dev.cluster.waits import patient
from sdk_rigs.either_client import Sdk, list_channels

HOST = "127.0.0.1"


class Balancer:
    """Passes a node's two ports on."""

    def __init__(self):
        self.open = {}
        self.forgotten = set()
        self.replies = Counter()
        """How often clients have sent something, by port."""

    async def accept(self, port, reader, writer):
        responses, onward = await asyncio.open_connection(HOST, port)
        self.open[writer] = onward
        await asyncio.gather(self.relay(reader, onward, writer, port), self.relay(responses, writer, writer, None))

    async def relay(self, source, sink, connection, port):
        with suppress(OSError):
            while data := await source.read(65_536):
                self.replies[port] += 1
                if connection not in self.forgotten:
                    sink.write(data)
        sink.close()


@pytest.fixture
async def connect(tmp_path, kind, monkeypatch):
    """Yields a function that returns a balancer, its ports, and a client that has used both."""
    monkeypatch.setattr(sender, "PROBE_S", patient(5))
    async with AsyncExitStack() as stack:

        async def start():
            node = await stack.enter_async_context(local_node(tmp_path))
            balancer = Balancer()
            ports = [int(each.rpartition(":")[2]) for each in (node.address, node.config.rpc.crypto_listen)]
            servers = [await asyncio.start_server(partial(balancer.accept, port), HOST, 0) for port in ports]
            for server in servers:
                stack.callback(server.close)
            main, crypto = (server.sockets[0].getsockname()[1] for server in servers)
            take = sender.Sender._take_offer  # a real balancer has the node's port numbers, on another host

            def take_forwarded(client, record, event, weight):
                trailers = dict(iter(event.trailers)) | {CRYPTO_PORT: str(crypto)}
                return take(client, record, replace(event, trailers=trailers.items()), weight)

            monkeypatch.setattr(sender.Sender, "_take_offer", take_forwarded)
            kms = Sdk(replace(node.profile(), endpoints={"node-1": f"{HOST}:{main}"}, pin_endpoints=True), kind)
            stack.push_async_callback(kms.close)
            for _ in range(MIN_RESPONSES + 1):
                await kms("random_bytes", 8)
            return balancer, ports, kms

        yield start


@pytest.mark.node
@pytest.mark.slow
async def test_one_timeout_replaces_both_connections(connect):
    balancer, _, kms = await connect()
    balancer.forgotten.update(balancer.open)
    with pytest.raises(DeadlineExceeded):
        await kms("random_bytes", 8, timeout=0.2)
    assert not list_channels(kms.client)
    await kms("random_bytes", 8)


@pytest.mark.node
@pytest.mark.slow
async def test_idle_connections_carry_pings(connect, monkeypatch):
    monkeypatch.setattr("qkms_node.frontends.grpc.server.PING_MS", 200)
    monkeypatch.setattr("qkms_client.transport.channels.channel_options.CRYPTO_PING_MS", 200)
    balancer, ports, _ = await connect()
    balancer.replies.clear()
    connections = len(balancer.open)

    async def has_pings():
        return min(balancer.replies[port] for port in ports) >= 4  # gRPC's default is two pings without data

    await asyncio.wait_for(eventually(has_pings), patient(10))
    assert len(balancer.open) == connections


def test_only_the_first_timeout_at_a_silent_node_reconnects():
    connections = Connections()
    node = Node("node")
    late = DeadlineExceeded("late")
    assert not connections.must_reconnect(node, Event(2), begun=1)
    assert not connections.must_reconnect(node, Event(4, error=late), begun=1)
    assert connections.must_reconnect(node, Event(6, error=late), begun=3)
    assert not connections.must_reconnect(node, Event(8, error=late), begun=5)
    assert connections.must_reconnect(node, Event(10, error=late), begun=7)


def test_a_node_that_stays_silent_gets_a_new_connection_only_twice_a_minute():
    connections = Connections()
    node = Node("node")

    def times_out(begun):
        return connections.must_reconnect(node, Event(begun + 3, error=DeadlineExceeded("late")), begun)

    assert [begun for begun in range(0, 80, 4) if times_out(begun)] == [0, 4, 40, 76]
    connections.must_reconnect(node, Event(80), begun=79)
    assert times_out(81)


def test_nodes_that_are_all_silent_share_those_connections():
    connections = Connections()
    nodes = [Node(name) for name in "abc"]

    def times_out(begun):
        return connections.must_reconnect(
            nodes[begun % 3], Event(begun + 3, error=DeadlineExceeded("late")), begun
        )

    assert list(filter(times_out, range(0, 60, 4))) == [0, 4, 40]


def test_cancelled_attempts_add_up_until_a_response():
    connections = Connections()
    node = Node("node")
    assert not must_reconnect_after_cancel(node, 0, 2, limit_s=3)
    connections.must_reconnect(node, Event(2.5), begun=2)
    assert not must_reconnect_after_cancel(node, 1, 5, limit_s=3)
    assert not must_reconnect_after_cancel(node, 4, 6, limit_s=3)
    assert must_reconnect_after_cancel(node, 5, 7, limit_s=3)
    assert not must_reconnect_after_cancel(node, 6, 10, limit_s=3)


@pytest.mark.node
@pytest.mark.slow
@pytest.mark.parametrize("kind", ["AsyncClient"])
async def test_cancelled_calls_replace_both_connections(connect):
    balancer, _, kms = await connect()
    kms.client.profile = replace(kms.client.profile, attempt_timeout_s=0.2)
    balancer.forgotten.update(balancer.open)
    old = list_channels(kms.client)["node-1"]
    for _ in range(3):
        with suppress(TimeoutError):
            await asyncio.wait_for(kms("random_bytes", 8), 0.1)
    assert list_channels(kms.client).get("node-1") is not old
    await kms("random_bytes", 8)
