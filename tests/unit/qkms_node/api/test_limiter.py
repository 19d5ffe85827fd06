"""One caller cannot take all slots of a node, watches take none from calls, and status is always served."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import grpc
import pytest

from basics.eventually import eventually
from one_node.local_node import ALICE, BOB, LocalNode, local_node
from qkms.v1 import cluster_pb2, cluster_pb2_grpc, crypto_pb2, crypto_pb2_grpc, key_pb2, key_pb2_grpc
from qkms_node.config.sections import LimitsSection
from qkms_node.frontends.grpc import server

pytestmark = pytest.mark.node

CALLS = 4
WATCHES = 8
OK = grpc.StatusCode.OK


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[LocalNode]:
    limits = LimitsSection(max_concurrent_calls=CALLS, max_watches=WATCHES)
    async with local_node(tmp_path, limits=limits) as started:
        yield started


def watch(channel):
    return key_pb2_grpc.KeyServiceStub(channel).WatchKeys(key_pb2.WatchKeysRequest())


async def call(channel):
    return (
        await crypto_pb2_grpc.CryptoServiceStub(channel)
        .RandomBytes(crypto_pb2.RandomBytesRequest(length=1))
        .code()
    )


async def list_refusals(streams):
    firsts = await asyncio.gather(*(stream.read() for stream in streams), return_exceptions=True)
    refused = [each for each in firsts if isinstance(each, grpc.aio.AioRpcError)]
    assert {each.code() for each in refused} <= {grpc.StatusCode.RESOURCE_EXHAUSTED}
    return [each.details() for each in refused]


async def cancel_until_there_is_room(watches, channel):
    for each in watches:
        each.cancel()

    async def has_room():
        return not await list_refusals([watch(channel)])

    await eventually(has_room)


async def test_a_caller_with_many_calls_leaves_room_for_others(node: LocalNode) -> None:
    slots = node.node._listeners.api.pipeline.limiter.calls

    async def are_open():
        return slots.used == CALLS * 3 // 4

    async with node.channel(ALICE) as hungry, node.channel(BOB) as other:
        streams = [crypto_pb2_grpc.CryptoServiceStub(hungry).Stream() for _ in range(CALLS * 3 // 4)]
        await eventually(are_open)
        assert (await call(hungry), await call(other)) == (grpc.StatusCode.RESOURCE_EXHAUSTED, OK)
        assert await cluster_pb2_grpc.ClusterServiceStub(hungry).GetStatus(cluster_pb2.GetStatusRequest())
        assert await watch(hungry).read()
        for stream in streams:
            stream.cancel()

        async def is_served():
            return await call(hungry) is OK

        await eventually(is_served)


async def test_a_caller_with_many_watches_leaves_room_for_others(node: LocalNode) -> None:
    async with node.channel(ALICE) as hungry, node.channel(BOB) as other:
        assert await call(hungry) is OK
        async with node.channel(ALICE) as second:
            watches = [watch(channel) for channel in (hungry, second) for _ in range(WATCHES // 2)]
            refusals = await list_refusals(watches)
            assert len(refusals) == WATCHES // 4
            assert "service/alice has reached its limit of 6 watches" in refusals[0]
            others = [watch(other) for _ in range(WATCHES // 4 + 1)]
            [refusal] = await list_refusals(others)
            assert "this node has reached its limit of 8 watches" in refusal

            assert node.node._listeners.api.pipeline.limiter.bytes.used == 0
            assert node.node.base.metrics.registry.get_sample_value("qkms_watches") == WATCHES
            assert await call(hungry) is OK
            await cancel_until_there_is_room(watches, hungry)


async def test_a_padded_request_of_a_watch_counts_as_memory(node: LocalNode) -> None:
    unknown_field = b"\xfa\x7f\x80\x80\x01" + bytes(1 << 14)
    async with node.channel() as channel:
        padded = channel.unary_stream("/qkms.v1.KeyService/WatchKeys")(unknown_field)
        assert await padded.read()
        assert node.node._listeners.api.pipeline.limiter.bytes.used > len(unknown_field)


async def test_watches_leave_half_of_a_connection_to_its_calls(tmp_path, monkeypatch):
    monkeypatch.setattr(server, "MIN_STREAMS", 2 * CALLS)
    limits = LimitsSection(max_concurrent_calls=CALLS)
    async with local_node(tmp_path, limits=limits) as node, node.channel() as full, node.channel() as second:
        watches = [watch(full) for _ in range(2 * CALLS)]
        refusals = await list_refusals(watches)
        assert refusals == ["this connection has reached its limit of 4 watches; open another one"] * CALLS
        assert await call(full) is OK
        assert await watch(second).read()
        await cancel_until_there_is_room(watches, full)


def test_by_default_one_principal_may_hold_ten_thousand_watches_and_as_many_as_calls():
    assert LimitsSection().watch_limit * 3 // 4 >= 10_000
    assert LimitsSection(max_concurrent_calls=50_000).watch_limit == 50_000
