"""A node checks an import before it proposes it, but refuses nothing from a ledger that is behind."""

import asyncio

import pytest

from qkms_chaos.simulation.cluster.configuration import OPERATOR
from simulations.directed import list_followers, simulated

pytestmark = pytest.mark.node


@simulated(policy="pqc_only")
async def test_a_lagging_follower_does_not_refuse_an_import_that_has_become_possible(sim):
    follower = list_followers(sim)[0]
    owner = sim.connect(OPERATOR, [sim.leader.name])
    importer = sim.connect(OPERATOR, [follower])
    await owner.create_key("db")
    await owner.import_version("db", bytes(range(32)))
    await importer.get_key("db")
    await asyncio.sleep(1)
    with sim.block([(sim.leader.name, follower)]):
        await owner.abort_version("db", 2)
        importing = asyncio.create_task(importer.import_version("db", bytes(range(1, 33))))
        await asyncio.sleep(0.1)
        with sim.hosts[follower].node.base.store.view() as state:
            assert state.keys["db"].staged == 2
    assert (await importing).version == 3
