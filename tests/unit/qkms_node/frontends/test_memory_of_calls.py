"""A finished call frees its memory at once, without the garbage collector: on every frontend, with any outcome."""

import asyncio
import socket
import ssl
import struct
import threading
from base64 import b64encode
from contextlib import asynccontextmanager, suppress

import grpc.aio
import httpx
import pytest

from basics.eventually import eventually
from basics.leftovers import collector_off, list_calls, list_garbage
from foreign_keys.issuers import Issuer, login_node
from one_node.local_node import ALICE, BOB
from protocols.frontend_conditions import (
    allowed,
    audit_failure,
    concurrency_limit,
    expired_credential,
    sealed,
    stale,
)
from protocols.frontend_node import frontend_node
from protocols.frontend_rows import list_rows
from protocols.frontend_subject import MAX_CALLS, create_subject
from qkms.v1 import crypto_pb2 as pb
from qkms.v1 import crypto_pb2_grpc
from qkms_client import RateLimit, Rule
from qkms_node.config import sections
from qkms_node.frontends.kmip.names import Operation, Tag
from qkms_node.frontends.kmip.ttlv import Item, Type
from qkms_node.keys.algorithms import SIGNATURES

pytestmark = [pytest.mark.node, pytest.mark.slow]

SIGN = pb.SignRequest(name="keys/k", message=b"message")


@pytest.fixture
async def node(tmp_path, monkeypatch):
    rules = (sections.Rule(principals=(ALICE.uri,), actions=("*",), keys=("*",)),)
    limits = sections.LimitsSection(max_concurrent_calls=MAX_CALLS)
    async with frontend_node(tmp_path, rules, limits=limits) as started:
        await started.admin.create_policy("bob", [Rule(("*",), keys=("*",))])
        await started.admin.create_role("bob", principals=[BOB.uri], policies=["bob"])
        started.api = started.node.node._listeners.api
        started.patch = monkeypatch
        yield started


@asynccontextmanager
async def nothing_stays():
    def is_clean():
        assert not list_garbage()
        return not list_calls()

    with collector_off():
        yield
        await eventually(is_clean)


async def denied(node, subject):
    await node.admin.update_policy("bob", [Rule(("*",), allow=False)])


async def rate_limited(node, subject):
    await node.admin.update_policy("bob", [Rule(("*",), keys=("*",), rate_limit=RateLimit(per_minute=1, burst=1))])


async def unknown_key(node, subject):
    subject.keys = dict.fromkeys(subject.keys, "missing")


async def invalid_field(node, subject):
    subject.keys = dict.fromkeys(subject.keys, "-!-")


async def incident(node, subject):
    node.patch.setattr(node.node.node.base.guard, "_decide", lambda *_: 1 / 0)


CONDITIONS = {
    allowed: "OK",
    denied: "PERMISSION_DENIED",
    rate_limited: "RATE_LIMITED",
    unknown_key: "KEY_NOT_FOUND",
    invalid_field: "INVALID_FIELD",
    incident: "INTERNAL",
    concurrency_limit: "RESOURCE_EXHAUSTED",
    expired_credential: "PERMISSION_DENIED",
    audit_failure: "AUDIT_UNAVAILABLE",
    sealed: "SEALED",
    stale: "TOO_STALE",
}


@pytest.mark.parametrize("condition", CONDITIONS, ids=lambda condition: condition.__name__)
async def test_every_operation_on_every_frontend(node, condition):
    subject = await create_subject(node)
    await condition(node, subject)
    # Mutations come last, because they take away the keys.
    rows = sorted((row for row in list_rows(node.api) if row.label != "Seal"), key=lambda row: not row.use)
    async with nothing_stays():
        assert CONDITIONS[condition] in {await row.send(node, subject) for row in rows}


async def test_requests_that_cannot_be_decoded(node):
    url = node.url("vault", "v1/transit/encrypt/k")
    large = {"plaintext": b64encode(bytes(2_200_000)).decode()}
    async with nothing_stays():
        for body in (b"{", b"[" * 40_000, b'{"batch_input": [{}, {"plaintext": "!"}]}'):
            assert (await node.http.post(url, content=body)).status_code == 400
        assert (await node.http.post(url, json=large)).status_code == 400
        with suppress(httpx.TransportError):  # the node may close before all is sent
            assert (await node.http.post(url, content=bytes(5 << 20))).status_code == 413
        assert (await node.plain.post(url, content=b"{}")).status_code == 403
        assert (await node.plain.post(node.url("xks", "kms/xks/v1/health"), content=b"{}")).status_code == 401
        assert (await node.xks("keys/k/encrypt", plaintext="!")).status_code == 400
        assert (await node.http.post(node.url("etsi014", "api/v1/keys/p/enc_keys"), content=b"{")).is_client_error
        for fields in ([Item(1, Type.BYTES, b"")], [Item(Tag.DATA, Type.BYTES, b"")] * 10_001):
            assert await node.kmip.attempt((Operation.ENCRYPT, *fields), caller=BOB) != [None]
        for channel in (node.rpc, node.crypto):
            for body in (b"\xff", b"\xff" * 5_000, bytes(600_000)):
                for method in ("Encrypt", "Batch", "Stream"):
                    with pytest.raises(grpc.aio.AioRpcError):
                        await channel.unary_unary(f"/qkms.v1.CryptoService/{method}")(body)


async def test_an_open_stream_keeps_no_answered_call(node):
    stream = crypto_pb2_grpc.CryptoServiceStub(node.rpc).Stream()
    request = pb.StreamRequest(call={"random_bytes": {"length": 1}})
    await stream.write(request)
    await stream.read()
    async with nothing_stays():
        await stream.write(request)
        await stream.read()
    stream.cancel()


@pytest.mark.parametrize("end", ["success", "failure", "cancellation", "disconnection"])
async def test_calls_that_wait_for_slow_cryptography(node, monkeypatch, end):
    await node.admin.create_key("k", algorithm="ED25519")
    scheme = SIGNATURES["ED25519"]
    started = []
    proceed = threading.Event()

    def sign(*_):
        started.append(None)
        proceed.wait(60)
        return b"signature" if end == "success" else 1 / 0

    monkeypatch.setattr(scheme, "cost_ms", lambda _: 5.0)
    monkeypatch.setattr(scheme, "sign", sign)
    ways = [
        lambda stub: stub.Sign(SIGN),
        lambda stub: stub.Batch(pb.BatchRequest(calls=[{"sign": SIGN}] * 20)),
        lambda stub: stub.Stream([pb.StreamRequest(call={"sign": SIGN})]),
    ]
    slots = node.api.pipeline.limiter.calls
    work = node.node.node.base.work
    async with nothing_stays():
        for open_channel, way in [(node.node.channel, way) for way in ways] + [
            (node.node.crypto_channel, way) for way in ways[:2]
        ]:
            started.clear()
            proceed.clear()
            async with open_channel(BOB) as channel:
                call = way(crypto_pb2_grpc.CryptoServiceStub(channel))
                await eventually(lambda: started)
                if end == "cancellation":
                    call.cancel()
                elif end == "disconnection":
                    await channel.close()
                else:
                    proceed.set()
                    if hasattr(call, "read"):
                        assert len([each async for each in call]) == 1
                    await call.code()
                await eventually(lambda: not slots.used)
                proceed.set()
                await eventually(lambda: all(lane._draining == 0 for lane in work._lanes))


@pytest.mark.parametrize("listener", ["vault", "kmip"])
@pytest.mark.parametrize("end", ["closed", "reset", "cut by the node"])
async def test_unfinished_requests(node, listener, end):
    files = node.node.authority.issue(BOB)
    context = ssl.create_default_context(cafile=files.ca)
    context.load_cert_chain(files.certificate, files.private_key)
    head = {
        "vault": b"POST /v1/transit/encrypt/k HTTP/1.1\r\nHost: n\r\nContent-Length: 90000\r\n\r\n",
        "kmip": bytes.fromhex("42007801") + (90_000).to_bytes(4),
    }[listener]
    host, _, port = node.addresses[listener].rpartition(":")
    connections = node.node.node._listeners.own[listener]._open
    budget = node.api.pipeline.limiter.bytes
    async with nothing_stays():
        _, writer = await asyncio.open_connection(host, port, ssl=context)
        writer.write(head + bytes(50_000))
        await eventually(lambda: budget.used)
        if end == "cut by the node":
            next(iter(connections)).abort()
        elif end == "reset":
            writer.get_extra_info("socket").setsockopt(
                socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0)
            )
        writer.transport.abort()
        await eventually(lambda: not budget.used and not connections)


async def test_logins(tmp_path):
    issuer = Issuer()
    async with login_node(tmp_path) as node:
        await node.admin.create_issuer("accepts", **issuer.settings(claims={"sub": ["shop"]}))
        await node.admin.create_issuer("refuses", **issuer.settings(audience="other"))
        async with nothing_stays():
            assert await node.log_in(issuer.token())
            for token in (issuer.token(sub="stranger"), issuer.token(exp=1), Issuer().token(), "malformed"):
                with pytest.raises(Exception, match="refused"):
                    await node.log_in(token)
