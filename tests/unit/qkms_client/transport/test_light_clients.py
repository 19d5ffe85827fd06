"""A light client measures one node, and the others only once it needs them. The time is virtual."""

import asyncio
import time
from collections import Counter
from contextlib import suppress

import pytest

from qkms.v1 import crypto_pb2
from qkms_client.errors import KeyNotFound, Retryable
from qkms_client.transport.calls.call import call
from qkms_client.transport.flow import Event
from sdk_rigs.queueing_nodes import HANDSHAKE, Cluster, run_in_virtual_time

pytestmark = pytest.mark.slow


async def find_server(client):
    request = crypto_pb2.EncryptRequest(name="k")
    return (await client._run(call(client._shared, request, crypto_pb2.EncryptResponse))).header.node_id


async def start(cluster):
    """Returns a client that has had time to measure."""
    client = cluster.connect()
    assert await find_server(client) == "west-1"
    await asyncio.sleep(3)
    return client


def test_services_spread_over_equally_near_nodes_with_few_connections():
    async def main():
        cluster = Cluster()
        clients = [await start(cluster) for _ in range(30)]
        servers = Counter([await find_server(client) for client in clients])
        assert len(servers) == 3
        assert min(servers.values()) >= 5
        assert cluster.count(HANDSHAKE) == 2 * (30 + servers["west-2"] + servers["west-3"])

    run_in_virtual_time(main)


def test_a_name_at_another_address_than_its_members_is_always_measured():
    """Only that shows who responds there, and so whether it is a witness, or in another site."""

    async def main():
        cluster = Cluster()
        clients = [cluster.connect() for _ in range(5)]
        cluster.addresses = {name: f"{name}:1" for name in cluster.addresses}
        await asyncio.gather(*map(find_server, clients))
        await asyncio.sleep(3)
        assert len(cluster.channels) == 3 * len(clients)

    run_in_virtual_time(main)


def test_a_client_that_draws_a_distant_node_finds_the_near_one():
    async def main():
        cluster = Cluster()
        for name in ("west-1", "west-2"):
            cluster.nodes[name].delay_s = 0.02
        assert {await find_server(await start(cluster)) for _ in range(10)} == {"west-3"}

    run_in_virtual_time(main)


@pytest.mark.parametrize("fault", [{"is_up": False}, {"delay_s": 0.2}], ids=["down", "slow"])
def test_a_client_whose_node_fails_finds_the_next_nearest(fault):
    async def main():
        for _ in range(6):
            cluster = Cluster()
            cluster.nodes["west-1"].delay_s = 0.02
            client = await start(cluster)
            own = await find_server(client)
            vars(cluster.nodes[own]).update(fault)
            for _ in range(5):
                await find_server(client)
                await asyncio.sleep(1)
            assert {own, await find_server(client)} == {"west-2", "west-3"}

    run_in_virtual_time(main)


def test_a_client_that_becomes_busy_uses_all_near_nodes():
    async def main():
        client = await start(Cluster(call_s=0.004))
        assert len({await find_server(client) for _ in range(900)}) == 3

    run_in_virtual_time(main)


def test_a_slow_connection_does_not_make_a_node_slow():
    async def main():
        cluster = Cluster(handshake_s=0.3)
        client = await start(cluster)
        for _ in range(100):
            own = await find_server(client)
            await asyncio.sleep(0.1)
        client._shared.nodes[own].forget_ports()
        client._shared.latencies.failover_timeout = lambda _: 3
        assert set(await asyncio.gather(*(find_server(client) for _ in range(10)))) == {own}
        assert await find_server(client) == own

    run_in_virtual_time(main)


async def keep_calling(client, seconds):
    """Calls every five seconds, as a watch gets its bookmarks."""
    for _ in range(seconds // 5):
        with suppress(Retryable):
            await find_server(client)
        await asyncio.sleep(5)


def test_a_return_after_an_outage_of_all_nodes_measures_no_other_node():
    async def main():
        cluster = Cluster()
        clients = [await start(cluster) for _ in range(10)]
        calling = asyncio.gather(*(keep_calling(client, 300) for client in clients))
        await asyncio.sleep(100)
        cluster.set(is_up=False)
        await asyncio.sleep(30)
        cluster.set(is_up=True)
        await calling
        for client in clients:
            assert sum(node.round_trip is not None for node in client._shared.nodes) == 1

    run_in_virtual_time(main)


@pytest.mark.parametrize("site", [{}, {"site": "west"}], ids=["anywhere", "in a site"])
def test_a_client_that_gets_responses_rarely_asks_for_the_members(site):
    async def main():
        cluster = Cluster()
        client = cluster.connect(**site)
        await keep_calling(client, 1_300)  # until the measurements are rare
        since = time.monotonic()
        await keep_calling(client, 600)
        assert 1 <= cluster.count("ListEndpoints", since) <= 3

        cluster.sites["west-2"] = "east"
        await keep_calling(client, 40)
        assert client._shared.directory.members["west-2"].site == "east"

    run_in_virtual_time(main)


def test_an_idle_client_keeps_asking_for_the_members():
    async def main():
        cluster = Cluster()
        client = await start(cluster)
        since = time.monotonic()
        await asyncio.sleep(300)
        assert cluster.count("ListEndpoints", since) >= 10
        await client.close()

    run_in_virtual_time(main)


def test_refusals_announce_no_members_and_so_spare_no_poll():
    async def main():
        cluster = Cluster()
        client = await start(cluster)
        respond = client._send_alone

        async def refuse(channel, step):
            event = await respond(channel, step)
            return Event(event.time, error=KeyNotFound("k")) if step.method.name == "Encrypt" else event

        client._send_alone = refuse
        since = time.monotonic()
        for _ in range(60):
            with pytest.raises(KeyNotFound):
                await find_server(client)
            await asyncio.sleep(5)
        assert cluster.count("ListEndpoints", since) >= 10

    run_in_virtual_time(main)
