"""Batches and transparent streams, with both clients against a real node."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager
from typing import Any

import pytest
import structlog

from basics.eventually import eventually
from qkms.batchable import MAX_BATCH_CALLS
from qkms.v1 import crypto_pb2 as pb
from qkms_client import AsyncClient, AuditChain, at_least, batch, linearizable
from qkms_client.aio import batching
from qkms_client.errors import (
    CiphertextRejected,
    ClientClosed,
    DeadlineExceeded,
    InvalidField,
    KeyNotFound,
    PermissionDenied,
    QkmsError,
    RevisionNotReached,
)
from qkms_client.testing import MemoryServer
from qkms_client.types import Algorithm, Encrypted
from qkms_dev.cluster.waits import patient
from qkms_node.config.sections import Rule
from sdk_rigs.scripted_nodes import Drop, ScriptedCluster, StreamScript, header

pytestmark = [pytest.mark.node, pytest.mark.slow]

RULES = (Rule(principals=("*",), actions=("*",), keys=("*",)), Rule(("*/mallory",), ("crypto.*",), effect="deny"))
STREAM_THRESHOLD = 10 * batching.STREAM_THRESHOLD


@pytest.fixture(scope="module")
def server() -> Iterator[MemoryServer]:
    with MemoryServer(RULES, timeout_s=patient(15)) as started:
        with started.client("payments") as client:
            client.create_key("payments")
            client.create_key("signing", algorithm=Algorithm.ED25519)
        yield started


@pytest.fixture
async def client(server: MemoryServer) -> AsyncIterator[AsyncClient]:
    async with server.async_client("payments") as one:
        yield one


@contextmanager
def calls_at_the_node() -> Iterator[list[str]]:
    """The methods that the node logs as calls in the meantime; a stream is logged when it ends."""
    methods: list[str] = []
    with structlog.testing.capture_logs() as events:
        yield methods
    methods += [str(event["method"]) for event in events if event["event"] == "rpc.call"]


async def both(server: MemoryServer, items: list[batch.Item[Any]], who: str = "payments") -> list[list[Any]]:
    """The results of a batch, for each client."""
    with server.client(who) as blocking:
        given = await asyncio.to_thread(blocking.batch, items)
    async with server.async_client(who) as client:
        return [given, await client.batch(items)]


async def test_every_item_has_its_own_result_or_error_in_order(server: MemoryServer) -> None:
    with server.client("payments") as client:
        sealed = client.encrypt("payments", b"one", context={"a": "b"})
        signed = client.sign("signing", b"m")
    items = [
        batch.decrypt("payments", sealed, context={"a": "b"}),
        batch.decrypt("payments", sealed, context={"a": "c"}),
        batch.encrypt("nothing", b"x"),
        batch.verify("signing", b"m", signed),
        batch.random_bytes(0),
        batch.random_bytes(16),
        batch.encrypt("payments", b"two"),
    ]
    for found in await both(server, items):
        assert found[0].plaintext == b"one"
        assert isinstance(found[1], CiphertextRejected)
        assert isinstance(found[2], KeyNotFound)
        assert found[2].endpoint is not None
        assert found[3].valid
        assert isinstance(found[4], InvalidField)
        assert found[4].fields[0].field == "length"
        assert len(found[5]) == 16
        assert isinstance(found[6], Encrypted)


async def test_each_item_is_audited_under_its_correlation_id(client):
    first, _ = await client.batch([batch.encrypt("payments", b"x", correlation_id=f"row-{n}") for n in (1, 2)])
    contexts = {3: {}, 4: {"a": "wrong"}}
    await client.batch(
        [batch.decrypt("payments", first, context=each, correlation_id=f"row-{n}") for n, each in contexts.items()]
    )
    records = client.query_audit(AuditChain.CALLS, request_id="row-*")
    codes = {record.request_id: record.code async for record in records}
    assert codes == {"row-1": "OK", "row-2": "OK", "row-3": "OK", "row-4": "CIPHERTEXT_REJECTED"}


async def test_a_batch_of_any_size_uses_as_few_messages_as_possible(server: MemoryServer) -> None:
    with calls_at_the_node() as methods:
        small = await both(server, [batch.random_bytes(4) for _ in range(MAX_BATCH_CALLS + 2)])
    assert [len(found) for found in small] == [MAX_BATCH_CALLS + 2] * 2
    assert methods.count("CryptoService/Batch") == 2 * 2
    big = [batch.encrypt("payments", bytes(60_000)) for _ in range(20)]
    for found in await both(server, big):
        assert all(isinstance(one, Encrypted) for one in found)
    # 100 answers of 64 KiB exceed one message, so the rest comes in another one.
    for found in await both(server, [batch.random_bytes(65_536) for _ in range(100)]):
        assert [len(one) for one in found] == [65_536] * 100
    assert await both(server, []) == [[], []]


async def test_invalid_arguments_are_refused_before_anything_is_sent(server: MemoryServer) -> None:
    with (
        calls_at_the_node() as methods,
        server.client("payments") as client,
        pytest.raises(ValueError, match="the version that made"),
    ):
        client.batch([batch.encrypt("payments", b"x"), batch.verify("signing", b"m", b"s")])
    assert methods == []


async def test_without_quorum_only_items_that_need_one_fail(server: MemoryServer, skipped_pauses) -> None:
    items: list[batch.Item[Any]] = [
        batch.encrypt("payments", b"x", consistency=linearizable()),
        batch.random_bytes(4),
    ]
    server.cut()
    try:
        with skipped_pauses(), server.client("payments") as client:
            refused, random = client.batch(items, timeout=patient(1))
    finally:
        server.heal()
    assert isinstance(refused, QkmsError)
    assert refused.reason == "NO_QUORUM"
    assert isinstance(random, bytes)


async def test_many_concurrent_calls_share_a_stream_with_the_same_results(
    server: MemoryServer, client: AsyncClient
) -> None:
    with calls_at_the_node() as methods:
        sealed = await asyncio.gather(*(client.encrypt("payments", b"%d" % n) for n in range(STREAM_THRESHOLD)))
        opened = await asyncio.gather(*(client.decrypt("payments", one) for one in sealed))
        streams = streams_of(client)
    assert [one.plaintext for one in opened] == [b"%d" % n for n in range(STREAM_THRESHOLD)]
    assert methods.count("CryptoService/Encrypt") == methods.count("CryptoService/Decrypt") == STREAM_THRESHOLD
    assert streams == 2
    assert all(one.header is not None and one.header.node_id == "memory-1" for one in sealed)


async def test_few_calls_use_no_stream(client: AsyncClient) -> None:
    await asyncio.gather(*(client.random_bytes(4) for _ in range(batching.STREAM_THRESHOLD)))
    assert streams_of(client) == 0


def streams_of(client: AsyncClient) -> int:
    return sum(len(one._streams) for one in client._stream_pools.values())


async def streaming(client: AsyncClient) -> None:
    """Waits until calls use streams."""

    async def begun() -> int:
        return streams_of(client)

    await eventually(begun)


async def test_errors_over_a_stream_are_those_of_single_calls(server: MemoryServer, client: AsyncClient) -> None:
    def calls() -> list[Any]:
        return [
            client.encrypt("nothing", b"x") if n % 2 else client.random_bytes(0) for n in range(STREAM_THRESHOLD)
        ]

    with pytest.raises(KeyNotFound) as alone:
        await client.encrypt("nothing", b"x")
    found = await asyncio.gather(*calls(), return_exceptions=True)
    assert streams_of(client) == 2
    for number, error in enumerate(found):
        assert isinstance(error, KeyNotFound if number % 2 else InvalidField)
    last = found[-1]
    assert isinstance(last, KeyNotFound)
    assert (last.message, last.metadata, last.endpoint) == (
        alone.value.message,
        alone.value.metadata,
        alone.value.endpoint,
    )
    async with server.async_client("mallory") as mallory:
        refused = await asyncio.gather(
            *(mallory.random_bytes(4) for _ in range(STREAM_THRESHOLD)), return_exceptions=True
        )
    assert {type(error) for error in refused} == {PermissionDenied}


async def test_a_cancelled_call_does_not_disturb_others_on_the_stream(
    server: MemoryServer, client: AsyncClient
) -> None:
    never = at_least(10_000_000)
    waiting = [
        asyncio.create_task(client.encrypt("payments", b"x", consistency=never, timeout=patient(1)))
        for _ in range(STREAM_THRESHOLD)
    ]
    await streaming(client)
    waiting[-1].cancel()
    assert len(await client.random_bytes(4)) == 4
    ends = await asyncio.gather(*waiting, return_exceptions=True)
    assert isinstance(ends[-1], asyncio.CancelledError)
    assert {type(end) for end in ends[:-1]} <= {DeadlineExceeded, RevisionNotReached}


async def test_a_cancelled_call_stays_cancelled_if_the_client_is_closed_next(client: AsyncClient) -> None:
    waiting = asyncio.create_task(client.encrypt("payments", b"x", consistency=at_least(10_000_000)))
    await client.encrypt("payments", b"x")
    waiting.cancel()
    await client._close_channels()
    await asyncio.wait([waiting])
    assert waiting.cancelled()


async def test_closing_the_client_ends_calls_on_streams(client: AsyncClient) -> None:
    waiting = [
        asyncio.create_task(client.encrypt("payments", b"x", consistency=at_least(10_000_000)))
        for _ in range(STREAM_THRESHOLD)
    ]
    await streaming(client)
    await client.close()
    ends = await asyncio.gather(*waiting, return_exceptions=True)
    assert {type(end) for end in ends} == {ClientClosed}


async def test_calls_on_a_broken_stream_move_to_another_node(cluster: ScriptedCluster) -> None:
    def served(node: str) -> StreamScript:
        async def answers(request: Any, number: int) -> AsyncIterator[Any]:
            if node == "node-1" and request.id % 3 == 0:
                raise Drop
            response = pb.RandomBytesResponse(header=header(node=node), data=b"node")
            yield pb.StreamResponse(id=request.id, answer=pb.CryptoAnswer(random_bytes=response))

        return answers

    for node in cluster.nodes.values():
        node.on("CryptoService/RandomBytes", pb.RandomBytesRequest, drawn)
        node.on_duplex("CryptoService/Stream", pb.StreamRequest, served(node.node_id))
    async with AsyncClient(cluster.profile()) as client:
        found = await asyncio.gather(*(client.random_bytes(4) for _ in range(STREAM_THRESHOLD)))
    assert found == [b"node"] * STREAM_THRESHOLD
    assert cluster.nodes["node-1"].requests("CryptoService/Stream")
    assert cluster.total("CryptoService/RandomBytes") < STREAM_THRESHOLD, "the other calls used streams"
    assert cluster.nodes["node-2"].calls


def drawn(request: Any, number: int) -> pb.RandomBytesResponse:
    return pb.RandomBytesResponse(header=header(), data=b"node")


async def test_every_method_gives_its_items_the_results_of_single_calls(client):
    index = await client.create_key("index", algorithm="HMAC_SHA256", allow_older_versions=True)
    kem = await client.create_key("kem", algorithm="ML_KEM_768")
    rotated = await client.create_key("rotated")
    old = await client.encrypt(rotated, b"old", aad=b"0")
    for key in (index, rotated):
        await client.rotate_key(key)
    values = [b"", b"a", bytes(65_536)]
    contexts = [{"all": "same", "row": str(number)} for number in range(3)]

    for method, key in (("mac", index), ("mac_all_versions", index), ("sign", "signing")):
        made = await client.batch(getattr(batch, method)(key, each) for each in values)
        assert made == [await getattr(client, method)(key, each) for each in values]
    assert all(await client.batch(batch.verify("signing", *pair) for pair in zip(values, made, strict=True)))
    tag = await client.mac(index, b"a")
    assert [*map(bool, await client.batch(batch.verify_mac(index, each, tag) for each in values))] == [0, 1, 0]

    derived = await client.batch(batch.derive_key(rotated, each, length=20) for each in contexts)
    assert [each.key for each in derived] == [
        (await client.derive_key(rotated, c, length=20)).key for c in contexts
    ]
    data_keys = await client.batch(batch.generate_data_key(rotated, context=each) for each in contexts)
    for each, context in zip(data_keys, contexts, strict=True):
        assert (await client.decrypt(rotated, each.ciphertext, context=context)).plaintext == each.plaintext

    [new, _] = await client.batch([batch.encrypt(rotated, b"new", aad=b"1"), batch.encrypt(rotated, b"")])
    mixed = [(old.ciphertext, b"0"), (new.ciphertext, b"1")] * 2
    opened = await client.batch(batch.decrypt(rotated, each, aad=aad) for each, aad in mixed)
    assert [(each.plaintext, each.version) for each in opened] == [(b"old", 1), (b"new", 2)] * 2
    moved = await client.batch(batch.rewrap(rotated, each, aad=aad) for each, aad in mixed)
    assert [(each.source_version, each.version) for each in moved] == [(1, 2), (2, 2)] * 2

    made = await client.batch([batch.encapsulate(kem)] * 3)
    secrets = await client.batch(batch.decapsulate(kem, each) for each in made)
    assert [each.shared_secret for each in secrets] == [each.shared_secret for each in made]
    assert len({each.shared_secret for each in made}) == 3


async def test_bad_and_oversized_items_affect_no_other(client):
    good = (await client.encrypt("payments", b"x")).ciphertext
    given = [good + b"!" * (number % 400 == 7) for number in range(2_000)]
    with calls_at_the_node() as methods:
        results = await client.batch(batch.decrypt("payments", each) for each in given)
    assert [isinstance(each, CiphertextRejected) for each in results] == [each != good for each in given]
    assert methods.count("CryptoService/Batch") == 2

    sizes = [60_000] * 40 + [65_537, 600_000, 1]
    results = await client.batch(batch.encrypt("payments", bytes(size)) for size in sizes)
    assert [getattr(each, "reason", "") for each in results] == [""] * 40 + ["PLAINTEXT_TOO_LARGE"] * 2 + [""]
