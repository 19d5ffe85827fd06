"""The pipeline shares the event loop, checks a call again after it has waited, and always delivers."""

import asyncio
import itertools
import os
import re
import sys
import threading
from types import SimpleNamespace

import pytest
import structlog

from basics.eventually import eventually
from one_node.local_node import ALICE, BOB
from protocols.frontend_node import frontend_node
from protocols.kmip_node import attribute
from qkms.v1 import crypto_pb2 as pb
from qkms.v1 import crypto_pb2_grpc
from qkms_client import Rule
from qkms_node.api import turns
from qkms_node.api.batch import QUEUED_ITEMS, Batch
from qkms_node.api.caller import Caller
from qkms_node.config import sections
from qkms_node.errors import QkmsError
from qkms_node.frontends.http2 import calls
from qkms_node.frontends.kmip.names import Operation, Reason, Tag
from qkms_node.frontends.kmip.ttlv import Item, Type
from qkms_node.keys.algorithms import SIGNATURES
from qkms_node.service.crypto import encryption

pytestmark = [pytest.mark.node, pytest.mark.slow]

CALLER = Caller("rpc", ALICE.uri)
RANDOM = pb.RandomBytesRequest(length=1)
TRACE = "0af7651916cd43dd8448eb211c80319c"
TRACEPARENT = (("traceparent", f"00-{TRACE}-b7ad6b7169203331-01"),)


@pytest.fixture
async def node(tmp_path):
    rules = (sections.Rule(principals=(ALICE.uri,), actions=("*",), keys=("*",)),)
    async with frontend_node(tmp_path, rules) as started:
        await started.admin.create_policy("bob", [Rule(("*",), keys=("*",))])
        await started.admin.create_role("bob", principals=[BOB.uri], policies=["bob"])
        started.api = started.node.node._listeners.api
        yield started
        limiter = started.api.pipeline.limiter
        await eventually(lambda: limiter.calls.used == 0)  # a client may just be asking for the members


@pytest.mark.parametrize(("meanwhile", "code"), [("disable", "KEY_DISABLED"), ("lose quorum", "TOO_STALE")])
async def test_a_queued_signature_is_checked_again(node, monkeypatch, meanwhile, code):
    await node.admin.create_key("k", algorithm="ED25519")
    scheme = SIGNATURES["ED25519"]
    replica = node.node.replica
    started = threading.Event()
    proceed = threading.Event()
    monkeypatch.setattr(scheme, "cost_ms", lambda _: 5.0)
    monkeypatch.setattr(scheme, "sign", lambda *_: started.set() or (proceed.wait(60) and b"signature"))
    freshness = node.node.node.base.freshness
    stale_at_first = [False]
    within = freshness.within
    monkeypatch.setattr(
        freshness, "within", lambda bound: stale_at_first.pop() if stale_at_first else within(bound)
    )
    request = pb.SignRequest(name="keys/k", message=b"")
    signing = asyncio.create_task(node.api.pipeline.call(CALLER, node.api.crypto.Sign, request))
    await asyncio.to_thread(started.wait, 60)
    if meanwhile == "disable":
        await node.admin.disable_key("k")
    else:
        replica.cut()
        replica._cut_s -= 3_600
    proceed.set()
    with pytest.raises(QkmsError) as refused:
        await signing
    assert refused.value.code == code


async def test_the_batches_of_one_principal_share_one_turn(node, monkeypatch):
    order = []
    monkeypatch.setattr(turns, "TURN_S", 1.0)
    monkeypatch.setattr(turns, "time", SimpleNamespace(perf_counter=order.__len__))  # one item in each turn
    submit = node.api.pipeline.submit
    monkeypatch.setattr(
        node.api.pipeline, "submit", lambda call, done: order.append(call.caller) or submit(call, done)
    )
    callers = [CALLER] * 10 + [Caller("rpc", BOB.uri)]
    batches = [Batch(caller, [(node.api.crypto.RandomBytes, RANDOM, None)] * 10) for caller in callers]
    await asyncio.gather(*map(node.api.pipeline.run_batch, batches))
    assert order[:21].count(callers[-1]) == 10


async def test_calls_beyond_a_turn_at_the_crypto_port_wait(node, monkeypatch):
    monkeypatch.setattr(calls, "CALLS_PER_TURN", 3)
    sizes = []
    audit = node.node.node.base.calls
    write = audit.write
    monkeypatch.setattr(audit, "write", lambda records, **how: sizes.append(len(records)) or write(records, **how))
    stub = crypto_pb2_grpc.CryptoServiceStub(node.crypto)
    assert all(await asyncio.gather(*(stub.RandomBytes(RANDOM) for _ in range(300))))
    assert max(sizes) <= 6


async def test_slow_items_share_the_deadline_of_their_batch(node, monkeypatch):
    await node.admin.create_key("k", algorithm="ED25519")
    proceed = threading.Event()
    scheme = SIGNATURES["ED25519"]
    monkeypatch.setattr(scheme, "cost_ms", lambda _: 5.0)
    monkeypatch.setattr(scheme, "sign", lambda *_: proceed.wait(60) and b"signature")
    request = pb.SignRequest(name="keys/k", message=b"")
    items = [(node.api.crypto.Sign, request, None)] * 3 * QUEUED_ITEMS
    items.append((node.api.crypto.RandomBytes, RANDOM, None))
    timeouts = []
    submit = node.api.pipeline.submit
    monkeypatch.setattr(
        node.api.pipeline, "submit", lambda call, done: timeouts.append(call.timeout_s) or submit(call, done)
    )
    try:
        *signed, drawn = await node.api.pipeline.run_batch(Batch(CALLER, items, timeout_s=0.1))
    finally:
        proceed.set()
    assert [error.code for error in signed] == ["DEADLINE_EXCEEDED"] * 3 * QUEUED_ITEMS
    assert drawn.data
    assert max(timeouts[QUEUED_ITEMS:]) < 0.01


async def test_a_broken_log_loses_no_response(node, monkeypatch):
    def fail(*_):
        raise BrokenPipeError

    monkeypatch.setattr(node.api.pipeline._reporter, "_format", fail)
    assert await node.api.pipeline.call(CALLER, node.api.crypto.RandomBytes, RANDOM)


async def test_incidents_and_calls_of_a_stream_have_the_callers_trace(node, monkeypatch):
    monkeypatch.setattr(node.api.crypto._encryption, "random_bytes", lambda *_: 1 / 0)
    requests = [pb.StreamRequest(call=pb.CryptoCall(random_bytes=RANDOM))]
    with structlog.testing.capture_logs() as events:
        stream = crypto_pb2_grpc.CryptoServiceStub(node.rpc).Stream(iter(requests), metadata=TRACEPARENT)
        assert [response.answer.HasField("status") async for response in stream] == [True]
    of_call = [(e["event"], e["trace_id"]) for e in events if e.get("method") == "CryptoService/RandomBytes"]
    assert of_call == [("rpc.incident", TRACE), ("rpc.call", TRACE)]


async def test_a_chosen_nonce_needs_the_permission_to_decrypt(node):
    uid = await node.kmip.create(attribute("Activation Date", 1, Type.TIME))
    await node.admin.update_policy("bob", [Rule(("crypto.encrypt",), keys=("*",))])
    encrypt = (Operation.ENCRYPT, uid, Item(Tag.DATA, Type.BYTES, b"x"))
    nonce = Item(Tag.IV_COUNTER_NONCE, Type.BYTES, bytes(12))
    assert await node.kmip.attempt(encrypt, (*encrypt, nonce), caller=BOB) == [None, Reason.PERMISSION_DENIED]
    await node.admin.update_policy("bob", [Rule(("keys.export",), keys=("*",))])
    assert await node.kmip.attempt((*encrypt, nonce), caller=BOB) == [None]


@pytest.mark.parametrize("protocol", ["grpc", "vault", "kmip"])
async def test_the_work_of_a_batch_is_linear_in_its_items(node, protocol, monkeypatch):
    """Counts the lines that the node's code executes, which does not depend on the machine.

    The end of a turn begins a new call, so turns end after a number of items here, and not after a time.
    """
    checks = itertools.count(1)
    monkeypatch.setattr(node.api.pipeline._turns, "is_over", lambda: next(checks) % 10 == 0)
    uid = await node.kmip.create(attribute("Activation Date", 1, Type.TIME))
    item = pb.CryptoCall(encrypt={"name": f"keys/{uid.value}"})
    send, limit = {
        "grpc": (
            lambda n: crypto_pb2_grpc.CryptoServiceStub(node.crypto).Batch(pb.BatchRequest(calls=[item] * n)),
            256,
        ),
        "vault": (lambda n: node.transit(f"encrypt/{uid.value}", batch_input=[{"plaintext": ""}] * n), 1_000),
        "kmip": (lambda n: node.kmip.send(*[(Operation.ENCRYPT, uid)] * n), 100),
    }[protocol]

    async def count_lines(items):
        events = itertools.count()

        def trace(frame, *_):
            if re.search("qkms_node/(api|frontends|access|service/crypto)/", frame.f_code.co_filename):
                next(events)
                return trace
            return None

        previous = sys.gettrace()
        sys.settrace(trace)
        try:
            await send(items)
        finally:
            sys.settrace(previous)
        return next(events) / items

    await send(1)
    assert await count_lines(limit) < 1.2 * await count_lines(limit // 4)


def test_nonces_are_distinct_and_not_kept(monkeypatch):
    now = [0.0]
    drawn = []
    monkeypatch.setattr(encryption, "time", SimpleNamespace(monotonic=lambda: now[0]))
    monkeypatch.setattr(
        encryption, "os", SimpleNamespace(urandom=lambda size: drawn.append(size) or os.urandom(size))
    )
    nonces = encryption._draw_nonces()
    assert len({nonce for nonce in itertools.islice(nonces, 100) if len(nonce) == 24}) == 100
    assert len(drawn) == 2
    now[0] += 1
    next(nonces)
    assert len(drawn) == 3
