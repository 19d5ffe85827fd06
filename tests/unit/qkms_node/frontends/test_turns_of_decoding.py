"""On every frontend, decoding and encoding take the principal's turn.

One step of BOB seems to take a day. His other requests must then wait, while those of ALICE are answered.
"""

import asyncio
import time

import pytest

from basics.eventually import eventually
from one_node.local_node import BOB
from protocols.frontend_node import frontend_node
from qkms.v1 import crypto_pb2 as pb
from qkms.v1 import crypto_pb2_grpc, key_pb2, key_pb2_grpc
from qkms_node.api import turns
from qkms_node.api.convert import messages as converted
from qkms_node.api.handlers import batches
from qkms_node.frontends import http, messages
from qkms_node.frontends.grpc import methods
from qkms_node.frontends.http2 import calls, connection
from qkms_node.frontends.kmip import api as kmip
from qkms_node.frontends.kmip.names import Operation, Tag
from qkms_node.frontends.kmip.ttlv import Item, Type
from qkms_node.frontends.sae.api import SaeFrontend
from qkms_node.frontends.vault import api as vault
from qkms_node.frontends.vault import responses
from qkms_node.frontends.xks import requests as xks

pytestmark = [pytest.mark.node, pytest.mark.slow]

REQUESTS = 6
DATA = bytes(6_000)
LARGE = pb.EncryptRequest(name="keys/k", plaintext=DATA)
RANDOM = pb.RandomBytesRequest(length=1)


def crypto(channel):
    return crypto_pb2_grpc.CryptoServiceStub(channel)


async def stream(node):
    return [each async for each in crypto(node.rpc).Stream([pb.StreamRequest(call={"encrypt": LARGE})])]


def list_keys(node):
    return key_pb2_grpc.KeyServiceStub(node.rpc).ListKeys(key_pb2.ListKeysRequest())


def post_chunks(node):
    async def chunks():
        yield b"{}"

    return node.http.post(node.url("vault", "v1/transit/random"), content=chunks())


def send_kmip(node):
    return node.kmip.send((Operation.ENCRYPT, Item(Tag.DATA, Type.BYTES, DATA)), caller=BOB)


def send_batch(node):
    return node.vault("transit/encrypt/k", batch_input=[{"plaintext": "AAAA"}] * 300)


STEPS = {
    "kmip decoding": (kmip, "decode", send_kmip),
    "kmip encoding": (kmip, "_encode_response", send_kmip),
    "vault decoding": (vault, "_body", send_batch),
    "vault encoding": (responses, "respond", send_batch),
    "http head": (http, "_split_target", lambda node: node.vault(f"transit/random?x={'%41' * 2_000}")),
    "http chunks": (http._Chunks, "on_body", post_chunks),
    "xks": (xks, "decode", lambda node: node.xks("keys/k/encrypt", plaintext="A" * 8_000)),
    "sae": (SaeFrontend, "_identify", lambda node: node.http.get(node.url("skip", "capabilities"))),
    "rpc decoding": (messages, "decode", lambda node: crypto(node.rpc).Encrypt(LARGE)),
    "rpc stream": (methods, "decode", stream),
    "rpc list": (converted, "key", list_keys),
    "crypto decoding": (messages, "decode", lambda node: crypto(node.crypto).Encrypt(LARGE)),
    "crypto batch": (
        batches,
        "_fill",
        lambda n: crypto(n.crypto).Batch(pb.BatchRequest(calls=[{"encrypt": LARGE}])),
    ),
}


@pytest.fixture
async def node(tmp_path):
    async with frontend_node(tmp_path) as started:
        await started.admin.create_key("k")
        yield started


def slow_down(monkeypatch, owner, name, concerns=lambda *_: True):
    """Returns a list that grows with each call of a function, which seems to take a day."""
    function = getattr(owner, name)
    clock = time.perf_counter
    runs = []

    def take_a_day(*arguments, **options):
        if concerns(*arguments):
            runs.append(None)
        return function(*arguments, **options)

    monkeypatch.setattr(owner, name, take_a_day)
    monkeypatch.setattr(time, "perf_counter", lambda: clock() + 86_400 * len(runs))
    return runs


async def check_that_bob_waits(node, monkeypatch, runs, requests):
    flood = asyncio.gather(*requests, return_exceptions=True)
    await eventually(lambda: runs)
    api = node.node.node._listeners.api
    for _ in range(20):
        assert await node.admin.random_bytes(1)
    assert len(runs) == 1
    assert {who for (who, _), used_s in api.pipeline.limiter.turns._used_s.items() if used_s > 3_600} == {BOB.uri}
    monkeypatch.setattr(turns, "TURN_S", 1e9)
    monkeypatch.setattr(calls, "CALLS_PER_TURN", 10**12)
    monkeypatch.setattr(calls, "TURN_S", 1e9)
    assert not [each for each in await flood if isinstance(each, Exception)]
    assert len(runs) >= REQUESTS
    await eventually(lambda: api.pipeline.limiter.bytes.used == 0)


@pytest.mark.parametrize("step", STEPS)
async def test_a_long_step_delays_only_its_principal(node, monkeypatch, step):
    owner, name, send = STEPS[step]
    runs = slow_down(
        monkeypatch, owner, name, lambda *given: owner not in (messages, methods) or len(given[1]) > len(DATA)
    )
    await check_that_bob_waits(node, monkeypatch, runs, [send(node) for _ in range(REQUESTS)])


async def test_http2_frames_take_the_turn(node, monkeypatch):
    runs = slow_down(
        monkeypatch, connection.Connection, "_begin", lambda self, *_: self.caller.principal == BOB.uri
    )

    async def call():
        async with node.node.crypto_channel(BOB) as channel:
            await crypto(channel).RandomBytes(RANDOM)

    await check_that_bob_waits(node, monkeypatch, runs, [call() for _ in range(REQUESTS)])


async def test_rpc_requests_do_not_pile_up_behind_a_long_step(node, monkeypatch):
    monkeypatch.setattr("qkms_node.api.intake.WAIT_S", 3600)
    budget = node.node.node._listeners.api.pipeline.limiter.bytes
    monkeypatch.setattr(budget.intake, "_size", 1)
    runs = slow_down(monkeypatch, batches, "_fill")
    batch = pb.BatchRequest(calls=[{"encrypt": LARGE}] * 70)
    flood = asyncio.gather(*[crypto(node.rpc).Batch(batch) for _ in range(REQUESTS)])
    lines = budget.intake._lines
    await eventually(lambda: runs and BOB.uri in lines and len(lines[BOB.uri].waiting) >= REQUESTS - 2)
    assert await crypto(node.rpc).RandomBytes(RANDOM)
    monkeypatch.setattr(turns, "TURN_S", 1e9)
    await flood
    await eventually(lambda: budget.used == 0 and not lines)
