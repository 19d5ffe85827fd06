"""A cluster whose KMEs form a ring, so that every leader lacks a direct link to the opposite node."""

import asyncio

import pytest
from msgspec.structs import replace

from directed import simulated, wait_for_root
from directed_qkd import list_mutations, read_root, read_seeding
from qkms_chaos.simulation.cluster.qkd.network import QkdPlan
from qkms_client.errors import QberTooHigh, RelaysRefused, RootNotReady
from qkms_client.types import Grade


def set_relays(config, allowed=False):
    return replace(config, qkd=replace(config.qkd, allow_relays=allowed))


@simulated(nodes=4, qkd=QkdPlan(topology="ring"), configure=set_relays, ready=False)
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
    assert set() < set(root.relays) < {f"kme-{node}" for node in sim.hosts}
    assert {(await client.status(node)).root.relays for node in sim.hosts} == {root.relays}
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
