"""A light client costs a cluster no more as it grows, and still finds the best nodes. The time is virtual."""

import asyncio
import random
from collections import Counter

import pytest

from qkms.v1 import crypto_pb2
from qkms_client.transport.calls.call import call
from sdk_rigs.queueing_nodes import Cluster, run_in_virtual_time

pytestmark = pytest.mark.slow


async def serve(clients, seconds=120):
    """Each client calls about every five seconds. Returns how many clients each node has served last."""
    rng = random.Random(0)

    async def work(client):
        for _ in range(seconds // 5):
            await asyncio.sleep(rng.uniform(0, 10))
            request = crypto_pb2.EncryptRequest(name="k")
            response = await client._run(call(client._shared, request, crypto_pb2.EncryptResponse))
        return response.header.node_id

    return Counter(await asyncio.gather(*map(work, clients)))


@pytest.mark.parametrize("listed", [3, None], ids=["three-listed", "all-listed"])
@pytest.mark.parametrize("delay_s", [0, 0.01], ids=["calm", "loaded"])
def test_nine_nodes_cost_a_service_hardly_more_connections_than_three(listed, delay_s):
    connections = {}

    async def main():
        for size in (3, 9):
            cluster = Cluster(size)
            cluster.set(delay_s=delay_s)
            await serve([cluster.connect(listed) for _ in range(30)])
            connections[size] = len(cluster.channels)

    run_in_virtual_time(main)
    assert connections[9] <= 1.3 * connections[3]


@pytest.mark.parametrize("delay_s", [0, 0.01], ids=["calm", "loaded"])
def test_services_spread_over_learners_that_their_profiles_lack(delay_s):
    async def main():
        cluster = Cluster(9)
        cluster.set(delay_s=delay_s)
        served = await serve([cluster.connect(3) for _ in range(90)], 60)
        assert served.keys() == cluster.nodes.keys()
        assert max(served.values()) <= 20

    run_in_virtual_time(main)


@pytest.mark.parametrize("is_own_site", [True, False], ids=["by-its-site", "by-measuring"])
def test_a_service_finds_the_one_near_node(is_own_site):
    async def main():
        cluster = Cluster(9)
        cluster.set(delay_s=0.06)
        cluster.nodes["west-8"].delay_s = 0
        if is_own_site:
            cluster.sites["west-8"] = "east"
        clients = [cluster.connect(3, site="east" if is_own_site else "") for _ in range(10)]
        assert await serve(clients, 60 if is_own_site else 600) == {"west-8": 10}

    run_in_virtual_time(main)
