"""What a node does about its audit after it has lost files."""

import pytest

from qkms_node.service.root_store.roots import FILE_NAME
from simulations.directed import list_followers, simulated, wait_for_root
from simulations.outages import killed

pytestmark = pytest.mark.node


@simulated(policy="pqc_only", seal="passphrase")
async def test_a_node_with_a_new_root_store_goes_on_anchoring(sim):
    host = sim.hosts[list_followers(sim)[0]]
    before = await sim.operator.anchor_audit(host.name)
    with killed(sim, host.name):
        host.disk.go_back({name: data for name, data in host.disk.image().items() if FILE_NAME not in name})
    await wait_for_root(sim)
    after = await sim.operator.anchor_audit(host.name)
    assert after.key_id == before.key_id
    assert after.length > before.length


@simulated(policy="pqc_only", seal="typed passphrase")
async def test_a_sealed_node_does_not_verify_its_calls_against_the_anchors_of_a_lost_disk(sim):
    host = sim.hosts[list_followers(sim)[0]]

    async def verify():
        await sim.wait_until(lambda: host.node and host.node.base.store.revision == sim.truth.latest.revision)
        return [(each.intact, each.anchors) for each in await sim.operator.verify_audit(host.name)][-1]

    await sim.operator.anchor_audit(host.name)
    host.replace_disk()
    await wait_for_root(sim)
    await sim.operator.anchor_audit(host.name)
    host.kill()
    assert await verify() == (True, 1)
    assert host.is_sealed
