"""Refusals that a node cannot confirm with a quorum."""

import asyncio

from directed import list_followers, simulated
from qkms_chaos.simulation.cluster.configuration import OPERATOR
from qkms_client.consistency import STALE_OK


@simulated(policy="pqc_only")
async def test_a_node_decides_again_if_its_ledger_changed_while_it_waited_in_vain(sim):
    follower, leader = list_followers(sim)[0], sim.leader.name
    await sim.operator.create_key("data")
    await sim.operator.disable_key("data")
    await asyncio.sleep(0.5)
    with sim.block([(follower, leader)]):  # it still hears the leader, but gets no read barrier
        call = asyncio.create_task(
            sim.connect(OPERATOR, [follower], attempt_timeout_s=10).encrypt("data", b"x", consistency=STALE_OK)
        )
        await asyncio.sleep(0.1)
        await sim.operator.enable_key("data")
        assert (await call).version == 1
