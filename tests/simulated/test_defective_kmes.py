"""A KME with wrong responses causes an error that names it, and seeds no root epoch. Other links go on."""

import asyncio

import pytest

from qkms_chaos.simulation.cluster.configuration import OPERATOR
from qkms_chaos.simulation.cluster.qkd.defects import ERROR_500, HTML, OLD_KEYS, WRONG_KEY, WRONG_LENGTH
from qkms_chaos.simulation.cluster.qkd.network import QkdPlan
from qkms_client.types import Grade, LinkState
from simulations.directed import list_followers, simulated, wait_for_root
from simulations.directed_qkd import read_root, read_seeding

pytestmark = [pytest.mark.node, pytest.mark.slow]


async def check_serves(sim, *nodes):
    for node in nodes:
        client = sim.connect(OPERATOR, [node], revision=sim.truth.latest.revision)
        assert (await client.decrypt("orders", await client.encrypt("orders", b"x"))).plaintext == b"x"


async def check_complains(sim, node, *words):
    """The node's status must have all words within 10 seconds; between two attempts it may have none."""
    for _ in range(40):
        await asyncio.sleep(0.25)
        reason = await read_seeding(sim, node)
        if all(word in reason for word in words):
            return
    pytest.fail(f"{node} reports {reason!r}")


async def check_recovers(sim):
    await wait_for_root(sim, 2)
    assert (await read_root(sim)).grade is Grade.QKD_PQC
    await check_serves(sim, *sim.hosts)


@pytest.mark.parametrize(
    ("defect", "complaint"),
    [
        (WRONG_LENGTH, "248 bits"),
        (OLD_KEYS, "KEY_REPLAYED"),
        (HTML, "html"),
        (ERROR_500, "500"),
        ("silent", "no response"),
        ("unreachable", "KME_UNREACHABLE"),
    ],
    ids=str,
)
@simulated()
async def test_a_defective_kme_of_the_leader_seeds_nothing(sim, defect, complaint):
    leader = sim.leader.name
    await sim.operator.create_key("orders")
    async with sim.qkd.hold((defect, leader) if isinstance(defect, str) else defect, leader):
        await sim.operator.rotate_root()
        await check_complains(sim, leader, f"kme-{leader}", complaint)
        await asyncio.sleep(5)
        assert list(sim.truth.roots) == [1]
        await check_serves(sim, *sim.hosts)
        for node in list_followers(sim):
            assert {link.state for link in await sim.operator.list_links(node)} == {LinkState.UP}
    await check_recovers(sim)


@simulated()
async def test_keys_that_differ_at_both_ends_of_the_leaders_links_seed_nothing(sim):
    await sim.operator.create_key("orders")
    async with sim.qkd.hold(WRONG_KEY, *list_followers(sim)):
        await sim.operator.rotate_root()
        await check_complains(sim, sim.leader.name, f"kme-{sim.leader.name}")
        await asyncio.sleep(5)
        assert sim.truth.active_epoch == 1
        await check_serves(sim, *sim.hosts)
    await check_recovers(sim)


@pytest.mark.parametrize("defect", [WRONG_LENGTH, WRONG_KEY, OLD_KEYS], ids=str)
@simulated()
async def test_a_defective_kme_of_a_follower_aborts_the_epoch(sim, defect):
    leader = sim.leader.name
    (follower, third) = list_followers(sim)
    await sim.operator.create_key("orders")
    async with sim.qkd.hold(defect, follower):
        await sim.operator.rotate_root()
        await check_complains(sim, leader, f"kme-{follower}")
        await asyncio.sleep(10)  # a key that the response lacks may be late
        assert sim.truth.active_epoch == 1
        assert sim.truth.roots[2].state.name == "ABORTED"
        await check_serves(sim, leader, follower, third)
    await check_recovers(sim)


@simulated()
async def test_a_silent_kme_of_a_follower_delays_the_root_and_stops_no_node(sim):
    leader = sim.leader.name
    (follower, third) = list_followers(sim)
    await sim.operator.create_key("orders")
    async with sim.qkd.hold(("silent", follower), follower):
        await sim.operator.rotate_root()
        await check_complains(sim, leader, f"kme-{follower}")
        version = (await sim.operator.rotate_key("orders")).version
        assert (version.root_epoch, version.grade) == (1, Grade.QKD_PQC)
        await check_serves(sim, leader, follower, third)
    await check_recovers(sim)


@pytest.mark.parametrize("plan", [{"qkd": QkdPlan(spent_status=status)} for status in (400, 401, 500)])
@simulated()
async def test_a_lost_dec_keys_response_leads_to_a_new_envelope(sim, plan):
    follower = list_followers(sim)[0]
    await sim.operator.create_key("orders")
    sim.qkd.lose_next_response(follower, "collect")
    await sim.operator.rotate_root()
    await check_recovers(sim)
    arrived = [key.slave_s is not None for key in sim.qkd.deliveries.values() if key.slave == follower]
    assert arrived == [True, False, True]
