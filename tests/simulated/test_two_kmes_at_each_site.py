"""Sites with two KMEs, and nodes that prefetch: roots are still seeded when KMEs fail."""

import asyncio

import pytest

from qkms_chaos.simulation.cluster.qkd.network import QkdPlan
from qkms_chaos.simulation.cluster.qkd.site import DEAD
from qkms_client.types import Grade
from simulations.directed import list_followers, simulated, wait_for_root
from simulations.directed_qkd import read_root

pytestmark = [pytest.mark.node, pytest.mark.slow]


async def rotate(sim):
    """Returns the ids of the next root's QKD keys."""
    epoch = sim.truth.active_epoch
    await sim.operator.rotate_root()
    await wait_for_root(sim, epoch + 1)
    root = await read_root(sim)
    assert root.grade is Grade.QKD_PQC
    return root.qkd_key_ids


def find_kmes(sim, key_ids):
    """The KMEs that logged the draws of these keys."""
    draws = [(who, details) for _, who, what, details in sim.runtime.timeline if what == "keys.drawn"]
    return {who for who, details in draws if any(key_id in details for key_id in key_ids)}


@simulated(qkd=QkdPlan(kmes_per_site=2))
async def test_the_second_kme_serves_only_while_the_first_is_down(sim):
    leader = sim.leader.name
    first, second = (sim.qkd.get_site(leader, rank).name for rank in (0, 1))

    async def list_serving():
        return [[kme.kme_id for kme in link.kmes if kme.serves] for link in await sim.operator.list_links(leader)]

    assert find_kmes(sim, await rotate(sim)) == {first}
    assert await list_serving() == [[first]] * 2
    async with sim.qkd.hold(DEAD, leader):
        assert find_kmes(sim, await rotate(sim)) == {second}
        await asyncio.sleep(10)
        assert await list_serving() == [[second]] * 2
        for link in await sim.operator.list_links(leader):
            assert "KME_UNREACHABLE" in link.kmes[0].error
            assert link.error == ""
    await asyncio.sleep(15)
    assert await list_serving() == [[first]] * 2
    assert find_kmes(sim, await rotate(sim)) == {first}


async def count_prefetched(sim, node):
    return [link.prefetched_key_count for link in await sim.operator.list_links(node)]


@simulated(qkd=QkdPlan(kmes_per_site=2, prefetch=True))
async def test_prefetched_keys_seed_the_root_without_a_kme_at_the_leader(sim):
    leader = sim.leader.name
    await asyncio.sleep(10)
    async with sim.qkd.hold(DEAD, leader), sim.qkd.hold(DEAD, leader, rank=1):
        prefetched = set(sim.qkd.deliveries)
        assert set(await rotate(sim)) <= prefetched


@simulated(qkd=QkdPlan(kmes_per_site=2, prefetch=True))
async def test_prefetched_keys_survive_a_kill(sim):
    follower = list_followers(sim)[0]
    await asyncio.sleep(10)
    before = await count_prefetched(sim, follower)
    assert min(before) > 0
    async with sim.qkd.hold(DEAD, follower), sim.qkd.hold(DEAD, follower, rank=1):
        sim.hosts[follower].kill()
        await asyncio.sleep(10)
        assert await count_prefetched(sim, follower) == before
