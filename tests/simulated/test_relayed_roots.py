"""Clusters whose KMEs relay keys to the nodes that they have no fibre to."""

import asyncio

import pytest
from msgspec.structs import replace

from qkms_chaos.simulation.cluster.qkd.network import QkdPlan
from qkms_chaos.simulation.cluster.sites import Sites
from qkms_client.errors import QberTooHigh, RelaysRefused, RootNotReady
from qkms_client.types import Grade
from simulations.directed import simulated, wait_for_root
from simulations.directed_qkd import list_mutations, read_root, read_seeding

pytestmark = [pytest.mark.node, pytest.mark.slow]


def set_relays(config, allowed=False):
    return replace(config, qkd=replace(config.qkd, allow_relays=allowed))


@simulated(nodes=4, qkd=QkdPlan(topology="ring"))
async def test_the_root_takes_a_detour_rather_than_a_relayed_key(sim):
    assert (await read_root(sim)).relays == ()
    await sim.operator.create_key("direct", refuse_relays=True)


@simulated(nodes=4, qkd=QkdPlan(topology="ring"), configure=set_relays)
async def test_the_root_takes_a_detour_around_a_link_whose_keys_are_refused(sim):
    assert (await read_root(sim)).grade is Grade.QKD_PQC


# The KME in the middle belongs to a machine that never joins.
@simulated(
    sites=Sites.parse("a:1,2 b:3 m:+4", links="a-m m-b", declared="none", relaying=True),
    configure=set_relays,
    ready=False,
)
async def test_relayed_keys_seed_a_root_only_if_the_operator_allows_it(sim):
    client = sim.operator
    await asyncio.sleep(10)
    assert "allow relayed keys" in await read_seeding(sim, sim.leader.name)
    with pytest.raises(RootNotReady):
        await client.create_key("early", timeout=2)

    for host in sim.members:
        host.config = set_relays(host.config, allowed=True)
    await asyncio.gather(*(host.stop() for host in sim.members))
    await wait_for_root(sim)
    root = await read_root(sim)
    assert root.grade is Grade.QKD_PQC
    assert root.relays == ("kme-m",)
    assert {(await client.status(node)).root.relays for node in sim.truth.members} == {root.relays}
    assert ("root_relayed", f"rootEpochs/{root.epoch}") in {
        (r.method, r.resource) for r in await list_mutations(sim)
    }

    with pytest.raises(RelaysRefused, match=f"root epoch {root.epoch} have passed kme-"):
        await client.create_key("direct", refuse_relays=True)
    with pytest.raises(QberTooHigh, match=r"0.10% at most, and the QBER of the links .* was 2\.00%"):
        await client.create_key("strict", max_qber=0.001)
    assert (await client.create_key("lenient", max_qber=0.05)).max_qber == 0.05
    [version] = await client.list_versions("lenient")
    assert version.relayed
    assert version.qber == pytest.approx(0.02)
