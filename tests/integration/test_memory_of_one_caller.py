"""One caller's streams, unfinished requests and unread responses stay within its budget. On a real node."""

import asyncio
import ssl
import struct
from collections import Counter
from contextlib import AsyncExitStack, suppress

import grpc
import hpack
import httpx
import pytest
from grpc_health.v1 import health_pb2, health_pb2_grpc

from basics.eventually import eventually
from basics.memory_cap import memory_cap
from qkms.pki.development import Identity
from qkms.v1 import crypto_pb2 as pb
from qkms.v1 import crypto_pb2_grpc
from qkms_dev.cluster.waits import patient
from qkms_node.frontends.http2 import frames as f
from qkms_node.frontends.http2.sending import message

pytestmark = [pytest.mark.unforked, pytest.mark.cluster, pytest.mark.slow]

NODE = "node-1"
FLOODER, OTHER = Identity("service", "payments"), Identity("operator", "admin")
RANDOM = pb.RandomBytesRequest(length=65_536)
BOTH = pytest.mark.parametrize("listener", ["rpc", "crypto"])


class Node:
    """A node that has served nothing yet, so that no freed memory hides what a test takes."""

    def __init__(self, world, stack):
        self.world = world
        self._stack = stack
        self.pid = world.cluster.member(NODE).pid

    def port(self, listener):
        return getattr(self.world.cluster.layout.node_ports["node-1"], listener)

    async def channel(self, listener, identity):
        files = self.world.cluster.authority.issue(identity)
        pem = (file.read_bytes() for file in (files.ca, files.private_key, files.certificate))
        channel = grpc.aio.secure_channel(f"127.0.0.1:{self.port(listener)}", grpc.ssl_channel_credentials(*pem))
        await self._stack.enter_async_context(channel)
        await channel.channel_ready()
        return channel

    async def stub(self, listener, identity):
        return crypto_pb2_grpc.CryptoServiceStub(await self.channel(listener, identity))

    async def serves(self, listener, identity=OTHER):
        return bool(await (await self.stub(listener, identity)).RandomBytes(RANDOM, timeout=patient(10)))

    async def connect(self, listener):
        files = self.world.cluster.authority.issue(FLOODER)
        context = ssl.create_default_context(cafile=files.ca)
        context.load_cert_chain(files.certificate, files.private_key)
        context.set_alpn_protocols(["h2"])
        client = RawClient(*await asyncio.open_connection("127.0.0.1", self.port(listener), ssl=context))
        self._stack.push_async_callback(client.close)
        await client.round_trip()
        return client


class RawClient:
    """Speaks HTTP/2 within the node's flow control, but gives the node no window for responses."""

    def __init__(self, reader, writer):
        self._reader = reader
        self._writer = writer
        self._encoder = hpack.Encoder()
        self._decoder = hpack.Decoder()
        self._initial = 65_535
        self._windows = Counter({0: 65_535})
        self._unsent = {}
        self._last = -1
        self.statuses = {}
        writer.write(f.PREFACE + f.settings({f.Setting.INITIAL_WINDOW_SIZE: 0}))

    def start(self, method, data, *, finish):
        self._last += 2
        headers = {":method": "POST", ":scheme": "https", ":path": f"/qkms.v1.CryptoService/{method}"}
        headers |= {":authority": "node", "content-type": "application/grpc", "te": "trailers"}
        self._writer.write(f.frame(f.Type.HEADERS, f.Flag.END_HEADERS, self._last, self._encoder.encode(headers)))
        self._unsent[self._last] = memoryview(data), finish

    async def send(self):
        """Sends until the node has taken all that it will."""
        idle = 0
        while idle < 20:
            idle = 0 if sum(map(self._send_part, list(self._unsent))) else idle + 1
            await self.round_trip()

    def _send_part(self, stream):
        data, finish = self._unsent[stream]
        size = min(len(data), f.MAX_FRAME, self._windows[0], self._initial + self._windows[stream])
        if size <= 0 or stream in self.statuses:
            return 0
        self._writer.write(f.frame(f.Type.DATA, int(finish and size == len(data)), stream, bytes(data[:size])))
        self._windows.subtract({0: size, stream: size})
        self._unsent[stream] = data[size:], finish
        return size

    async def round_trip(self):
        """Handles the node's frames until it has acknowledged new settings, which gRPC limits less than pings."""
        self._writer.write(f.settings({}))
        while True:
            size, kind, flags, stream = f.header(await self._reader.readexactly(f.HEADER_BYTES), 0)
            payload = await self._reader.readexactly(size)
            assert kind != f.Type.GOAWAY, payload
            if kind == f.Type.WINDOW_UPDATE:
                self._windows[stream] += f.number(payload)
            elif kind == f.Type.HEADERS and (status := dict(self._decoder.decode(payload)).get("grpc-status")):
                self.statuses[stream] = int(status)
            elif kind == f.Type.SETTINGS and flags & f.Flag.ACK:
                return
            elif kind == f.Type.SETTINGS:
                self._initial = dict(f.read_settings(payload)).get(f.Setting.INITIAL_WINDOW_SIZE, self._initial)
                self._writer.write(f.frame(f.Type.SETTINGS, f.Flag.ACK, 0, b""))

    def count_refusals(self):
        return list(self.statuses.values()).count(grpc.StatusCode.RESOURCE_EXHAUSTED.value[0])

    async def close(self):
        self._writer.transport.abort()
        with suppress(OSError):
            await self._writer.wait_closed()


@pytest.fixture
async def node(make_world):
    overrides = {"node": {"qkd": None, "root": {"policy": "pqc_only"}}}
    with make_world(nodes=1, without=("kme-1",), overrides=overrides) as world:
        world.observer.wait_root(1)
        async with AsyncExitStack() as stack:
            yield Node(world, stack)


async def recovers(node, listener):
    """Waits until the flooder has its whole budget again: these batches need most of it."""
    stub = await node.stub(listener, FLOODER)
    batch = pb.BatchRequest(calls=[pb.CryptoCall(random_bytes=RANDOM)] * 40)

    async def served():
        return {await call.code() for call in [stub.Batch(batch) for _ in range(10)]} == {grpc.StatusCode.OK}

    await eventually(served)


async def test_health_watches_take_no_concurrency_slots(node):
    with memory_cap(node.pid, 120):
        health = health_pb2_grpc.HealthStub(await node.channel("rpc", FLOODER))
        watches = [health.Watch(health_pb2.HealthCheckRequest()) for _ in range(2_100)]
        for at in range(0, len(watches), 100):
            assert all(await asyncio.gather(*(watch.read() for watch in watches[at : at + 100])))
        assert await node.serves("rpc")
        assert await node.serves("rpc", FLOODER)


@BOTH
async def test_unfinished_requests_stay_within_the_budget(node, listener):
    clients = [await node.connect(listener) for _ in range(3)]
    unfinished = struct.pack(">BL", 0, 500_001) + bytes(500_000)
    with memory_cap(node.pid, 120):
        for client in clients:
            for _ in range(200):
                client.start("Encrypt", unfinished, finish=False)
            await client.send()
        # grpcio's listener lets them wait unread instead.
        assert listener == "rpc" or sum(client.count_refusals() for client in clients) > 400
        assert await node.serves(listener)
    for client in clients:
        await client.close()
    await recovers(node, listener)


@BOTH
async def test_memory_is_linear_below_the_budget(node, listener):
    client = await node.connect(listener)
    with memory_cap(node.pid, 30):  # twice what they are
        for _ in range(3):
            for _ in range(10):
                client.start("Encrypt", struct.pack(">BL", 0, 500_001) + bytes(500_000), finish=False)
            await client.send()
    assert not client.count_refusals()


@BOTH
async def test_unread_responses_stay_within_the_budget(node, listener):
    clients = [await node.connect(listener) for _ in range(40)]
    batch = message(pb.BatchRequest(calls=[pb.CryptoCall(random_bytes=RANDOM)] * 256).SerializeToString())
    with memory_cap(node.pid, 200):
        for client in clients:
            for _ in range(3):
                client.start("Batch", batch, finish=True)
            await client.send()

        async def refused():
            await asyncio.gather(*(client.round_trip() for client in clients))
            return sum(client.count_refusals() for client in clients) > 40

        await eventually(refused)
        assert await node.serves(listener)
    for client in clients:
        await client.close()
    await recovers(node, listener)


@BOTH
async def test_large_batches_stay_within_the_budget(node, listener):
    stub = await node.stub(listener, FLOODER)
    batch = pb.BatchRequest(calls=[pb.CryptoCall(random_bytes=RANDOM)] * 256)
    with memory_cap(node.pid, 200):
        codes = Counter([await call.code() for call in [stub.Batch(batch) for _ in range(60)]])
    assert codes[grpc.StatusCode.OK] >= 5
    assert set(codes) <= {grpc.StatusCode.OK, grpc.StatusCode.RESOURCE_EXHAUSTED}


async def test_bodies_without_credentials_are_not_parsed(node):
    body = b'{"batch_input":[' + b"{}," * 1_300_000 + b"{}]}"
    context = ssl.create_default_context(cafile=node.world.cluster.authority.certificate_path)
    url = f"https://127.0.0.1:{node.port('vault')}/v1/transit/encrypt/k"
    async with httpx.AsyncClient(verify=context, trust_env=False, timeout=patient(20)) as client:
        with memory_cap(node.pid, 20):
            posts = (client.post(url, content=body) for _ in range(10))
            results = await asyncio.gather(*posts, return_exceptions=True)
            # After its response, a node discards input for two seconds. On a busy machine, ten bodies take longer.
            responses = [each for each in results if not isinstance(each, httpx.ReadError)]
            responses.append(await client.post(url, content=body))
    assert {response.status_code for response in responses} == {403}


async def test_signatures_at_the_crypto_port_do_not_delay_others(node):
    await asyncio.to_thread(
        node.world.payments.create_key, "rsa", algorithm="RSA_4096_PSS_SHA256", timeout=patient(60)
    )
    stub = await node.stub("crypto", FLOODER)
    other = await node.stub("crypto", OTHER)
    with memory_cap(node.pid, 40):
        flood = [stub.Sign(pb.SignRequest(name="keys/rsa", message=b"")) for _ in range(500)]
        await flood[0]
        await other.Sign(pb.SignRequest(name="keys/rsa", message=b""))
        assert sum(not call.done() for call in flood) > 100
        assert {await call.code() for call in flood} == {grpc.StatusCode.OK}
