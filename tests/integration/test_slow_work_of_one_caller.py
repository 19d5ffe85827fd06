"""One caller's slow work neither delays others until it has ended, nor survives sealing. On a real node."""

import asyncio
import uuid
from contextlib import AsyncExitStack

import grpc
import pytest

from basics.memory_cap import memory_cap
from qkms.crypto.wrapping import Method
from qkms.pki.development import Identity
from qkms.v1 import audit_pb2, audit_pb2_grpc, crypto_pb2, crypto_pb2_grpc, key_pb2, key_pb2_grpc
from qkms_dev.cluster.waits import patient

pytestmark = [pytest.mark.unforked, pytest.mark.cluster, pytest.mark.slow]

NODE = "node-1"
KEYS = {"aes": "AES_256_GCM", "rsa": "RSA_4096_PSS_SHA256", "slh": "SLH_DSA_SHA2_192F"}


@pytest.fixture(scope="module")
def single(make_world):
    overrides = {"node": {"qkd": None, "root": {"policy": "pqc_only"}}}
    with make_world(nodes=1, without=("kme-1",), overrides=overrides) as world:
        world.observer.wait_root(1)
        for name, algorithm in KEYS.items():
            world.payments.create_key(name, algorithm=algorithm, timeout=patient(60))
        yield world


class Calls:
    """Calls of one principal, without retries."""

    def __init__(self, channel):
        self._crypto = crypto_pb2_grpc.CryptoServiceStub(channel)
        self._keys = key_pb2_grpc.KeyServiceStub(channel)
        self._audit = audit_pb2_grpc.AuditServiceStub(channel)

    def sign(self, key):
        return self._crypto.Sign(crypto_pb2.SignRequest(name=f"keys/{key}", message=b"text"))

    def create(self, algorithm):
        name = str(uuid.uuid4())
        return self._keys.CreateKey(
            key_pb2.CreateKeyRequest(request_id=name, key_id=f"k{name}", algorithm=algorithm)
        )

    def open_import(self):
        request = key_pb2.GetImportParametersRequest(
            request_id=str(uuid.uuid4()), name="keys/aes", method=Method.RSA_OAEP_SHA256_AES_KWP
        )
        return self._keys.GetImportParameters(request)

    def query(self):
        return self._audit.QueryAudit(audit_pb2.QueryAuditRequest(chain="CALLS", page_size=1))


@pytest.fixture
async def callers(single):
    async with AsyncExitStack() as stack:
        made = []
        for identity in (Identity("service", "payments"), Identity("operator", "admin")):
            files = single.cluster.authority.issue(identity)
            pem = (file.read_bytes() for file in (files.ca, files.private_key, files.certificate))
            channel = grpc.aio.secure_channel(single.cluster.network.rpc(NODE), grpc.ssl_channel_credentials(*pem))
            await stack.enter_async_context(channel)
            await channel.channel_ready()
            made.append(Calls(channel))
        yield made


async def fill_queue(start, count):
    """Starts more calls than the budget allows, and returns them once one has been refused."""
    calls = [start() for _ in range(count)]
    for ended in asyncio.as_completed([call.code() for call in calls]):
        if await ended is grpc.StatusCode.RESOURCE_EXHAUSTED:
            return calls
    raise AssertionError("no call was refused")


@pytest.mark.parametrize(
    ("start", "count", "generates"),
    [
        (lambda calls: calls.sign("slh"), 1_000, False),
        (lambda calls: calls.create(KEYS["rsa"]), 100, True),
        (lambda calls: calls.open_import(), 100, True),
    ],
    ids=["SLH-DSA signatures", "RSA keys", "import parameters"],
)
async def test_others_are_served_while_a_queue_is_full(single, callers, start, count, generates):
    flooder, other = callers
    with memory_cap(single.cluster.member(NODE).pid, 64):
        flood = await fill_queue(lambda: start(flooder), count)
        assert any(["queue for" in await call.details() for call in flood if call.done()])
        await asyncio.gather(other.sign("rsa"), other.sign("slh"), other.query())
        if generates:
            await other.create("RSA_3072_PSS_SHA256")
        assert sum(not call.done() for call in flood) > 10
    for call in flood:
        call.cancel()


async def test_queued_signatures_survive_a_new_root_epoch(single, callers):
    flood = [callers[0].sign("slh") for _ in range(150)]
    await flood[0]
    await asyncio.to_thread(single.new_root_epoch)
    assert {await call.code() for call in flood} == {grpc.StatusCode.OK}


async def test_sealing_ends_queued_signatures(single, callers):
    flood = await fill_queue(lambda: callers[0].sign("slh"), 1_000)
    await asyncio.to_thread(single.operator.seal, NODE)
    try:
        assert grpc.StatusCode.UNAVAILABLE in {await call.code() for call in flood}
    finally:
        await asyncio.to_thread(single.operator.unseal, NODE)
    await callers[0].sign("slh")
