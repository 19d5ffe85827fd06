"""A node that is sealed while its background loops hold secrets."""

import asyncio

import pytest

from qkms_chaos.simulation.cluster.checks.sealing import SETTLED_S
from simulations.directed import list_followers, simulated
from simulations.outages import paused

pytestmark = [pytest.mark.node, pytest.mark.slow]


@simulated(heartbeat_ms=1_000)  # a node then waits for seconds before it gives up on its leader
async def test_a_node_that_waits_for_its_confirmation_drops_the_qkd_key_when_it_is_sealed(sim):
    follower = sim.hosts[list_followers(sim)[0]]
    await sim.operator.rotate_root()
    while 2 not in follower.node.base.roots.open_epochs():  # noqa: ASYNC110
        await asyncio.sleep(0.0001)
    with paused(sim, sim.leader.name):
        await sim.operator.seal(follower.name)
        await asyncio.sleep(2 * SETTLED_S)  # the invariant sealed-holds-nothing searches its memory
    assert follower.is_sealed


@simulated()
async def test_a_sealed_node_drops_the_qkd_key_that_it_kept_for_the_next_root(sim):
    follower = sim.hosts[list_followers(sim)[0]]
    links = follower.node.base.links
    peer = sim.leader.name

    async def keep():
        links.keep(peer, await links.draw(peer))

    follower.process.spawn(keep())
    await asyncio.sleep(5)
    assert links._policies[peer].reserve.get_kept() is not None
    await sim.operator.seal(follower.name)
    await asyncio.sleep(2 * SETTLED_S)
    assert follower.is_sealed
