"""One caller cannot take all concurrency slots of a node; status is always served."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from pathlib import Path

import grpc
import pytest

from basics.eventually import eventually
from one_node.local_node import ALICE, BOB, LocalNode, local_node
from qkms.v1 import cluster_pb2, cluster_pb2_grpc, crypto_pb2, crypto_pb2_grpc, key_pb2, key_pb2_grpc
from qkms_node.config.sections import LimitsSection

pytestmark = pytest.mark.node

MOST = 8


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[LocalNode]:
    async with local_node(tmp_path, limits=LimitsSection(max_concurrent_calls=MOST)) as started:
        yield started


async def test_a_caller_with_many_watches_leaves_room_for_others(node: LocalNode) -> None:
    async with AsyncExitStack() as stack:
        hungry = await stack.enter_async_context(node.channel(ALICE))
        other = await stack.enter_async_context(node.channel(BOB))
        watches = [key_pb2_grpc.KeyServiceStub(hungry).WatchKeys(key_pb2.WatchKeysRequest()) for _ in range(MOST)]
        firsts = await asyncio.gather(*(watch.read() for watch in watches), return_exceptions=True)
        refused = [each for each in firsts if isinstance(each, grpc.aio.AioRpcError)]
        assert len(refused) == MOST // 4
        assert {each.code() for each in refused} == {grpc.StatusCode.RESOURCE_EXHAUSTED}
        assert "service/alice has" in (refused[0].details() or "")

        random = crypto_pb2.RandomBytesRequest(length=1)
        assert (await crypto_pb2_grpc.CryptoServiceStub(other).RandomBytes(random)).data
        with pytest.raises(grpc.aio.AioRpcError):
            await crypto_pb2_grpc.CryptoServiceStub(hungry).RandomBytes(random)
        status = cluster_pb2_grpc.ClusterServiceStub(hungry)
        assert (await status.GetStatus(cluster_pb2.GetStatusRequest())).status.node_id
        for watch in watches:
            watch.cancel()

        async def served() -> bool:
            try:
                return bool((await crypto_pb2_grpc.CryptoServiceStub(hungry).RandomBytes(random)).data)
            except grpc.aio.AioRpcError:
                return False

        await eventually(served)
