"""Changes at the crypto port: their turns, their limits, and their end when the caller does not wait."""

import asyncio
import json
from itertools import count
from uuid import uuid4

import grpc
import pytest
from hpack import Decoder

from basics.eventually import eventually
from one_node.local_node import ALICE, BOB, create_key, local_node
from protocols.http2_connection import HEADERS, Wire, literal
from qkms.v1 import key_pb2 as pb
from qkms_node.api.caller import Caller
from qkms_node.api.limiter import URGENT_CALLS_OF_ONE
from qkms_node.frontends.http2 import frames as f
from qkms_node.frontends.http2.calls import CALLS_PER_TURN, KEY_CALL_WEIGHT
from qkms_node.frontends.http2.sending import message
from qkms_node.frontends.messages import MAX_MESSAGE_BYTES

pytestmark = pytest.mark.node

OK = "0"
DEADLINE_EXCEEDED = "4"
RESOURCE_EXHAUSTED = "8"


@pytest.fixture
async def node(tmp_path):
    async with local_node(tmp_path) as node, node.channel() as channel:
        await create_key(channel, "k")
        node.limiter = node.node._listeners.api.pipeline.limiter
        yield node


class Peer:
    """Writes frames into a connection of the node, so that the test decides what arrives in which turn."""

    def __init__(self, node, identity=ALICE):
        self.wire = Wire()
        self.connection = node.node.listeners["crypto"]._protocol()
        self.connection.caller = Caller("crypto", identity.uri)
        self.connection.connection_made(self.wire)
        self.connection.data_received(f.PREFACE + f.settings({}) + f.window_update(0, 1 << 24))
        self.numbers = count(1, 2)
        self.codes = {}

    def open(self, method, headers=b""):
        path = literal(b":path", f"/qkms.v1.KeyService/{method}".encode())
        block = HEADERS.replace(literal(b":path", b"/a/B"), path) + headers
        self.connection.data_received(
            f.frame(f.Type.HEADERS, f.Flag.END_HEADERS, stream := next(self.numbers), block)
        )
        return stream

    def send(self, method, headers=b"", stream=0):
        request = getattr(pb, f"{method}Request")(name="keys/k")
        if method != "GetKey":
            request.request_id = str(uuid4())
        stream = stream or self.open(method, headers)
        body = message(request.SerializeToString())
        self.connection.data_received(f.frame(f.Type.DATA, f.Flag.END_STREAM, stream, body))
        return stream

    async def wait(self, stream):
        """Returns the stream's status."""

        async def has_ended():
            return stream in self.read_codes()

        await eventually(has_ended)
        return self.codes[stream]

    def read_codes(self):
        for kind, flags, stream, payload in self.wire.frames():
            if kind == f.Type.HEADERS and flags & f.Flag.END_STREAM:
                self.codes[stream] = dict(Decoder().decode(payload))["grpc-status"]
        return self.codes


def list_audited(node, method):
    files = (node.config.node.data_dir / "audit").glob("calls*")
    records = [json.loads(line) for path in files for line in path.read_bytes().split(b"\n")[:-1]]
    return [each["code"] for each in records if each["method"] == f"KeyService/{method}"]


async def test_a_turn_admits_fewer_changes_than_encryptions(node):
    peer = Peer(node)
    streams = [peer.send("EnableKey") for _ in range(CALLS_PER_TURN)]
    assert node.limiter.calls.used == CALLS_PER_TURN // KEY_CALL_WEIGHT + 1
    assert {await peer.wait(each) for each in streams} == {OK}


@pytest.mark.parametrize(
    ("backlog", "identity", "method"),
    [("DisableKey", BOB, "DisableKey"), ("EnableKey", ALICE, "DisableKey"), ("EnableKey", ALICE, "GetKey")],
)
async def test_other_principals_urgent_calls_and_reads_overtake_a_backlog(
    node, monkeypatch, backlog, identity, method
):
    monkeypatch.setattr("qkms_node.frontends.http2.calls.CALLS_PER_TURN", 1_000_000)
    monkeypatch.setattr("qkms_node.api.turns.TURN_S", 0.000_5)
    flood = Peer(node)
    streams = [flood.send(backlog) for _ in range(300)]
    other = Peer(node, identity)
    delivery = node.node._listeners.api.pipeline._delivery
    add = delivery.add
    ended = []
    monkeypatch.setattr(delivery, "add", lambda call: ended.append(call.caller) or add(call))
    assert await other.wait(other.send(method)) == await flood.wait(streams[-1]) == OK
    assert ended.index(other.connection.caller) < 250


async def test_without_memory_urgent_changes_pass_and_the_refusal_of_others_is_audited(node):
    peer = Peer(node)
    node.limiter.bytes.add(ALICE.uri, 1 << 30)
    peer.open("GetKey")  # behind an unfinished request, every further one counts at once
    assert await peer.wait(peer.send("EnableKey")) == RESOURCE_EXHAUSTED
    assert list_audited(node, "EnableKey") == ["RESOURCE_EXHAUSTED"]
    first, *_, surplus = [peer.open("DisableKey") for _ in range(URGENT_CALLS_OF_ONE + 1)]
    assert await peer.wait(surplus) == RESOURCE_EXHAUSTED
    assert await peer.wait(peer.send("DisableKey", stream=first)) == OK
    peer.connection.connection_lost(None)
    assert (node.limiter.urgent_calls.used, node.limiter.bytes.used) == (0, 1 << 30)


async def test_too_large_a_change_is_audited_at_either_listener(node):
    async with node.channel() as usual, node.crypto_channel() as quick:
        for channel in (usual, quick):
            with pytest.raises(grpc.aio.AioRpcError):
                await channel.unary_unary("/qkms.v1.KeyService/ImportKey")(bytes(MAX_MESSAGE_BYTES + 1))

    async def has_both_records():
        return list_audited(node, "ImportKey") == ["INVALID_FIELD"] * 2

    await eventually(has_both_records)


async def test_a_change_that_outlives_its_deadline_is_audited_as_cancelled_and_not_as_refused(node, monkeypatch):
    monkeypatch.setattr(node.replica, "propose", lambda *_: asyncio.Event().wait())
    peer = Peer(node)
    assert await peer.wait(peer.send("DisableKey", literal(b"grpc-timeout", b"20m"))) == DEADLINE_EXCEEDED
    await eventually(lambda: asyncio.to_thread(list_audited, node, "DisableKey"))
    assert list_audited(node, "DisableKey") == ["CANCELLED"]
    labels = {"method": "KeyService/DisableKey"}
    assert node.node.base.metrics.registry.get_sample_value("qkms_rpc_abandoned_total", labels) == 1
