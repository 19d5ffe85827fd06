"""The HTTP/2 listener gives the same answers, errors and audit records as the gRPC listener."""

import asyncio
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import grpc
import pytest
import pytest_asyncio

from basics.eventually import eventually
from one_node.local_node import ALICE, BOB, LocalNode, create_key, local_node
from qkms.v1 import crypto_pb2 as pb
from qkms.v1 import crypto_pb2_grpc, key_pb2, key_pb2_grpc
from qkms.v1.rpc_table import RPCS
from qkms_client import AsyncClient, Client, QkmsError, batch
from qkms_client.transport.failures.retry import Verdict, verdict
from qkms_client.transport.failures.status import error_of_call
from qkms_dev.cluster.waits import patient
from qkms_node.config.sections import Rule
from qkms_node.frontends.messages import MAX_MESSAGE_BYTES
from qkms_node.service.work.queue import WorkQueue

RULES = (
    Rule(principals=("*",), actions=("*",), keys=("*",)),
    Rule(principals=("*/bob",), actions=("crypto.*",), keys=("cards",), effect="deny"),
)
pytestmark = [pytest.mark.node, pytest.mark.asyncio(loop_scope="module")]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def node(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[LocalNode]:
    async with local_node(tmp_path_factory.mktemp("node"), RULES) as started, started.channel() as channel:
        await create_key(channel, "cards")
        await create_key(channel, "tokens", key_pb2.ED25519)
        yield started


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def both(node: LocalNode) -> AsyncIterator[tuple[Any, Any]]:
    """Stubs for the gRPC listener and for this one."""
    async with node.channel() as usual, node.crypto_channel() as quick:
        yield crypto_pb2_grpc.CryptoServiceStub(usual), crypto_pb2_grpc.CryptoServiceStub(quick)


async def outcome(call: Any) -> tuple[Any, ...]:
    try:
        response = await call
    except grpc.aio.AioRpcError as error:
        details = dict(error.trailing_metadata() or ())
        return error.code(), error.details(), details.get("grpc-status-details-bin")
    return type(response), response.header.consistency, response.header.node_id


async def test_either_listener_opens_what_the_other_sealed(both: tuple[Any, Any]) -> None:
    for sealing, opening in (both, both[::-1]):
        for context in ({}, {"tenant": "acme", "table": "t"}):
            given = {"name": "keys/cards", "context": context, "additional_authenticated_data": b"row"}
            sealed = await sealing.Encrypt(pb.EncryptRequest(plaintext=b"x" * 60_000, **given))
            opened = await opening.Decrypt(pb.DecryptRequest(ciphertext=sealed.ciphertext, **given))
            assert opened.plaintext == b"x" * 60_000
            assert sealed.header.revision > 0
        key = await sealing.GenerateDataKey(pb.GenerateDataKeyRequest(name="keys/cards"))
        opened = await opening.Decrypt(pb.DecryptRequest(name="keys/cards", ciphertext=key.ciphertext))
        assert opened.plaintext == key.plaintext != b""


REQUESTS = (
    ("Encrypt", pb.EncryptRequest(name="keys/cards", plaintext=b"x")),
    ("Encrypt", pb.EncryptRequest(name="keys/cards", plaintext=bytes(65_537))),
    ("Encrypt", pb.EncryptRequest(name="keys/absent", plaintext=b"x")),
    ("Encrypt", pb.EncryptRequest(name="cards", plaintext=b"x")),
    ("Encrypt", pb.EncryptRequest(name="keys/tokens", plaintext=b"x")),
    ("Encrypt", pb.EncryptRequest(name="keys/cards", context={"": "x"})),
    ("Decrypt", pb.DecryptRequest(name="keys/cards", ciphertext=b"short")),
    ("Decrypt", pb.DecryptRequest(name="keys/cards", ciphertext=b"\x01\0\0\0\x01" + bytes(90))),
    ("Decrypt", pb.DecryptRequest(name="keys/cards", ciphertext=b"\x01\0\0\0\x09" + bytes(90))),
    ("DeriveKey", pb.DeriveKeyRequest(name="keys/cards", context={"a": "b"})),
    ("Sign", pb.SignRequest(name="keys/tokens", message=b"x")),
    ("RandomBytes", pb.RandomBytesRequest(length=0)),
    ("Batch", pb.BatchRequest(calls=[pb.CryptoCall(random_bytes=pb.RandomBytesRequest(length=1))])),
)


@pytest.mark.parametrize(("method", "request_"), REQUESTS)
async def test_answers_and_errors_are_the_same(both: tuple[Any, Any], method: str, request_: Any) -> None:
    usual, quick = [await outcome(getattr(stub, method)(request_)) for stub in both]
    assert usual == quick


ID = "0d782086-1a5f-4d1b-8d5a-0c3a4d1c5b10"


@pytest.mark.parametrize(
    "request_",
    [
        key_pb2.CreateKeyRequest(request_id=ID, key_id="cards", algorithm="AES_256_GCM"),
        key_pb2.CreateKeyRequest(request_id=ID, key_id="zürich 100%"),
        key_pb2.RotateKeyRequest(name="keys/cards"),
        key_pb2.ImportKeyRequest(request_id=ID, key_id="large", wrapped_bundle=bytes(500_000)),
        key_pb2.GetKeyRequest(name="keys/absent"),
    ],
    ids=["exists", "bad name", "no request id", "large", "absent"],
)
async def test_refusals_of_key_service_are_the_same(node, request_):
    method = type(request_).__name__.removesuffix("Request")
    async with node.channel() as usual, node.crypto_channel() as quick:
        calls = [getattr(key_pb2_grpc.KeyServiceStub(each), method) for each in (usual, quick)]
        first, second = [await outcome(call(request_)) for call in calls]
    assert first[:2] == second[:2]
    assert isinstance(first[0], grpc.StatusCode)


async def test_too_large_a_change_is_refused_for_good_at_either_listener(node):
    async with node.channel() as usual, node.crypto_channel() as quick:
        for channel in (usual, quick):
            with pytest.raises(grpc.aio.AioRpcError) as refused:
                await channel.unary_unary("/qkms.v1.KeyService/ImportKey")(bytes(MAX_MESSAGE_BYTES + 1))
            assert verdict(error_of_call(refused.value)) is Verdict.REFUSED


async def test_rights_and_disabled_keys_count_at_once(node: LocalNode, both: tuple[Any, Any]) -> None:
    async with node.crypto_channel(BOB) as channel, node.channel() as keys:
        stub = crypto_pb2_grpc.CryptoServiceStub(channel)
        with pytest.raises(grpc.aio.AioRpcError) as refused:
            await stub.Encrypt(pb.EncryptRequest(name="keys/cards", plaintext=b"x"))
        assert refused.value.code() is grpc.StatusCode.PERMISSION_DENIED
        await create_key(keys, "short-lived")
        request = pb.EncryptRequest(name="keys/short-lived", plaintext=b"x")
        assert (await both[1].Encrypt(request)).version == 1
        manage = key_pb2_grpc.KeyServiceStub(keys)
        rotated = key_pb2.RotateKeyRequest(
            request_id="0d782086-1a5f-4d1b-8d5a-0c3a4d1c5b11", name="keys/short-lived", expected_primary_version=1
        )
        await manage.RotateKey(rotated)
        assert (await both[1].Encrypt(request)).version == 2
        disabled = key_pb2.DisableKeyRequest(
            request_id="0d782086-1a5f-4d1b-8d5a-0c3a4d1c5b12", name="keys/short-lived"
        )
        await manage.DisableKey(disabled)
        with pytest.raises(grpc.aio.AioRpcError, match="disabled"):
            await both[1].Encrypt(request)


@pytest.mark.parametrize("method", ["Encrypt", "Sign"])
async def test_a_message_that_cannot_be_decoded_is_named(node: LocalNode, method: str) -> None:
    async with node.crypto_channel() as channel:
        call = channel.unary_unary(f"/qkms.v1.CryptoService/{method}")
        with pytest.raises(grpc.aio.AioRpcError, match=f"request: is not a request of {method}") as refused:
            await call(b"\xff")
        assert refused.value.code() is grpc.StatusCode.INVALID_ARGUMENT


async def test_many_calls_at_once(both: tuple[Any, Any]) -> None:
    requests = [pb.EncryptRequest(name="keys/cards", plaintext=b"%d" % n) for n in range(500)]
    sealed = await asyncio.gather(*(both[1].Encrypt(request) for request in requests))
    opened = await asyncio.gather(
        *(both[1].Decrypt(pb.DecryptRequest(name="keys/cards", ciphertext=one.ciphertext)) for one in sealed)
    )
    assert [one.plaintext for one in opened] == [request.plaintext for request in requests]


async def test_a_deadline_is_kept(both: tuple[Any, Any], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("qkms_node.service.crypto.admission.INLINE_MS", 0)
    monkeypatch.setattr(WorkQueue, "compute", lambda *_: asyncio.get_running_loop().create_future())  # never done
    with pytest.raises(grpc.aio.AioRpcError) as late:
        await both[1].Sign(pb.SignRequest(name="keys/tokens", message=b"x"), timeout=0.1)
    assert late.value.code() is grpc.StatusCode.DEADLINE_EXCEEDED


async def test_methods_of_other_services_are_not_served(node: LocalNode) -> None:
    async with node.crypto_channel(ALICE) as channel:
        others = [name for name in RPCS if not name.startswith(("KeyService/", "CryptoService/"))]
        for name in (*others, "KeyService/WatchKeys", "CryptoService/Stream"):
            assert await channel.unary_unary(f"/qkms.v1.{name}")(b"").code() is grpc.StatusCode.UNIMPLEMENTED


async def test_the_sdk_works_with_it_alone(node: LocalNode) -> None:
    profile = replace(node.profile(), endpoints={"node-1": node.config.rpc.crypto_listen})
    async with AsyncClient(profile) as kms:
        sealed = await asyncio.gather(*(kms.encrypt("cards", b"%d" % n) for n in range(20)))
        opened = await kms.batch([batch.decrypt("cards", each) for each in sealed])
        assert [each.plaintext for each in opened] == [b"%d" % n for n in range(20)]
        assert (await kms.get_key("cards")).primary_version == 1
        with pytest.raises(QkmsError, match="PolicyService/GetPolicy is not served here"):
            await kms.get_policy("p")
    with Client(profile) as blocking:
        assert (await asyncio.to_thread(blocking.decrypt, "cards", sealed[0])).plaintext == b"0"


async def test_further_connections_are_refused_until_one_is_closed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("qkms_node.assembly.listeners.shared_connections", lambda: 1)

    async def served(channel: grpc.aio.Channel) -> bool:
        stub = crypto_pb2_grpc.CryptoServiceStub(channel)
        answer = await outcome(stub.RandomBytes(pb.RandomBytesRequest(length=1), timeout=patient(2)))
        return answer[0] is not grpc.StatusCode.UNAVAILABLE

    async with local_node(tmp_path) as node, node.crypto_channel() as second:
        async with node.crypto_channel() as first:
            assert await served(first)
            assert not await served(second)
            for _ in range(20):  # a refusal that comes at a bad moment would keep some calls waiting
                async with node.crypto_channel() as further:
                    assert not await served(further)
            assert await served(first)

        await eventually(lambda: served(second))


async def test_either_listener_counts_a_call_that_names_the_site_it_has_left(node: LocalNode, both) -> None:
    def count() -> float:
        return node.node.base.metrics.registry.get_sample_value("qkms_cross_site_calls_total")

    before = count()
    for stub in both:
        for site in ("west", "not a name", "w" * 100):
            await stub.RandomBytes(pb.RandomBytesRequest(length=1), metadata=[("qkms-left-site", site)])
    assert count() == before + 2
