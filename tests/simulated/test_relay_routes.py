"""Routes of relayed keys in a ring of four KMEs, 1 - 2 - 3 and 1 - 4 - 3, while links and sites fail."""

import asyncio
import random
from collections import Counter
from contextlib import suppress

import pytest

from qkms_chaos.simulation.cluster.qkd.network import HEARTBEAT_S
from qkms_chaos.simulation.cluster.qkd.site import DEAD
from qkms_qkd.errors import LinkError
from simulations.directed_qkd import count_keys, share, simulated_kmes

in_a_ring = simulated_kmes(4, topology="ring")


async def list_routes(qkd, slave, number):
    """Shares keys from n1 one by one, and returns the relays of each."""
    return [(await share(qkd, "n1", slave))[0].relays for _ in range(number)]


@in_a_ring
async def test_keys_are_relayed_around_a_cut_link_once_its_store_is_empty(qkd):
    stored = count_keys(qkd, "n1", "n2")
    async with qkd.cut("n1", "n2"):
        assert await list_routes(qkd, "n3", stored + 10) == [("kme-n2",)] * stored + [("kme-n4",)] * 10


@pytest.mark.parametrize(("near", "far"), [("n2", "kme-n4"), ("n4", "kme-n2")])
@in_a_ring
async def test_keys_are_relayed_around_a_dead_site(qkd, near, far):
    async with qkd.hold(DEAD, near):
        assert set(await list_routes(qkd, "n3", 10)) == {(far,)}


@in_a_ring
async def test_a_pair_without_a_route_is_down_until_a_relay_returns(qkd):
    async with qkd.hold(DEAD, "n2", "n4"):
        with pytest.raises(LinkError) as caught:
            await share(qkd, "n1", "n3")
        assert caught.value.code == "LINK_DOWN"
    await asyncio.sleep(2 * HEARTBEAT_S)
    await share(qkd, "n1", "n3")


@simulated_kmes(4, topology="ring", extensions=True)
async def test_relays_replace_a_link_without_keys_until_it_has_keys_again(qkd):
    stored = count_keys(qkd, "n1", "n2")
    async with qkd.cut("n1", "n2"):
        assert await list_routes(qkd, "n2", stored + 10) == [()] * stored + [("kme-n3", "kme-n4")] * 10
        assert (await qkd.open_link("n1", "n2").status()).up
    await asyncio.sleep(2 * HEARTBEAT_S)
    assert await list_routes(qkd, "n2", 1) == [()]


@in_a_ring
async def test_no_key_differs_while_relays_are_killed_and_links_are_drawn_from_both_ends(qkd):
    pairs = [("n1", "n3"), ("n3", "n1"), ("n2", "n4"), ("n1", "n2")]
    served = Counter()

    async def use(pair):
        while True:
            with suppress(LinkError):
                await share(qkd, *pair, 2)
                served[pair] += 1
            await asyncio.sleep(1)

    async def check_served(*some):
        served.clear()
        await asyncio.sleep(3 * HEARTBEAT_S)
        assert all(served[pair] >= 2 for pair in some), served

    async with asyncio.TaskGroup() as group:
        users = [group.create_task(use(pair)) for pair in pairs]
        for victim in ("n4", "n2"):
            await check_served(*pairs)
            async with qkd.faults["kme-crash"](victim, Aimed()):
                await check_served(("n1", "n3"), ("n3", "n1"))
        await check_served(*pairs)
        for user in users:
            user.cancel()


class Aimed(random.Random):
    """Makes a crash wait until keys are under way."""

    def random(self):
        return 0.25
