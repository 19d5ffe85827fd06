"""Who leads: no witness, no node without the root, and a node of the preferred site unless an operator objects."""

import asyncio

import pytest

from qkms_chaos.simulation.cluster.qkd.site import DEAD
from qkms_chaos.simulation.cluster.sites import Sites
from qkms_node.service.cluster.leadership import ROOTLESS_S, SETTLED_S
from simulations.directed import list_followers, simulated
from simulations.proposals import read_status

pytestmark = [pytest.mark.node, pytest.mark.slow]

WITNESS_FIRST = Sites.parse("w:1! a:2 b:3", links="a-b")
"""Among equals, the lowest id succeeds a leader."""
PREFERRED = Sites.parse("a:1,2 b:3", links="a-b", preferred="b")


def list_terms(sim, host):
    """The terms in which the node of this machine has led, from now on."""
    terms = set()

    def sample():
        if host.leads:
            terms.add(read_status(host).term)
        sim.runtime.agenda.after(0.005, sample)

    sample()
    return terms


async def leads(sim, name, seconds=60):
    return await sim.wait_until(lambda: sim.leader is sim.hosts[name], seconds)


async def stays(sim, seconds):
    leader = sim.leader
    term = read_status(sim.leader).term
    await asyncio.sleep(seconds)
    return sim.leader is leader and read_status(leader).term == term


@simulated(sites=WITNESS_FIRST)
async def test_no_transfer_goes_to_a_witness(sim):
    terms = list_terms(sim, sim.hosts["node-1"])

    async def seal():
        name = sim.leader.name
        await sim.operator.seal(name)
        await sim.unseal(name)

    for action in (sim.operator.transfer_leadership, seal, lambda: sim.leader.stop()):
        [other] = set(sim.holders) - {sim.leader}
        await action()
        assert await leads(sim, other.name, 3)
        await asyncio.sleep(3)
    assert not terms


@simulated()
async def test_a_leader_that_seals_or_stops_passes_over_a_sealed_voter(sim):
    sealed, able = sorted(list_followers(sim))
    first = sim.leader.name
    await sim.operator.seal(sealed)
    await asyncio.sleep(1)
    terms = list_terms(sim, sim.hosts[sealed])
    await sim.operator.seal(first)
    assert await leads(sim, able, 1)
    await sim.unseal(first)
    await asyncio.sleep(1)
    await sim.leader.stop()
    assert await leads(sim, first, 1)
    assert not terms


@simulated()
async def test_a_sealed_leader_hands_over_once_another_can_use_the_root(sim):
    for host in sim.members:
        await sim.operator.seal(host.name)
    await asyncio.sleep(2)
    assert await stays(sim, 4 * ROOTLESS_S)
    opened = list_followers(sim)[-1]
    await sim.unseal(opened)
    assert await leads(sim, opened, ROOTLESS_S)
    assert await stays(sim, 4 * ROOTLESS_S)


@simulated()
async def test_a_leader_whose_token_failed_hands_over_once_another_token_works(sim):
    for host in sim.members:
        host.node.base.roots.token_problem = "the PIN is needed"
    assert await stays(sim, 3 * ROOTLESS_S)
    recovered = list_followers(sim)[-1]
    sim.hosts[recovered].node.base.roots.token_problem = ""
    assert await leads(sim, recovered, ROOTLESS_S)


@simulated(seal="peers", sites=Sites.parse("a:1,2 b:3", links="a-b"))
async def test_a_leader_without_the_root_hands_over(sim):
    async with sim.qkd.hold(DEAD, "b"):
        sim.hosts["node-3"].kill()
        await asyncio.sleep(3)
        await sim.operator.transfer_leadership("node-3")
        assert await leads(sim, "node-3")
        assert await sim.wait_until(lambda: sim.leader in sim.list_hosts("a"), 2 * ROOTLESS_S)


@simulated(sites=PREFERRED, policy="pqc_only", heartbeat_ms=300)
async def test_the_preferred_site_leads_unless_an_operator_chose_this_leader(sim):
    assert await leads(sim, "node-3")
    await sim.operator.transfer_leadership("node-1")
    assert await leads(sim, "node-1")
    assert await stays(sim, 3 * SETTLED_S)
    await sim.operator.seal("node-3")
    await asyncio.sleep(1)
    await sim.leader.stop()
    assert await leads(sim, "node-2")
    assert await stays(sim, 3 * SETTLED_S), "the preferred site is sealed"
    await sim.unseal("node-3")
    assert await leads(sim, "node-3")


@simulated(sites=PREFERRED, policy="pqc_only", heartbeat_ms=300)
async def test_a_preferred_site_that_keeps_failing_gets_leadership_ever_less_often(sim):
    assert await leads(sim, "node-3")
    terms = list_terms(sim, sim.hosts["node-3"])
    for _ in range(6):
        await sim.hosts["node-3"].stop()
        await asyncio.sleep(2.5 * SETTLED_S)
    assert 2 <= len(terms) <= 4
