"""The simulator erases a log only if the cluster can survive that."""

import asyncio

import pytest

from qkms_chaos.simulation.cluster.episodes.budget import FaultBudget
from qkms_node.service.cluster.reconciler import Membership
from simulations.directed import simulated
from simulations.joining import add_learner
from simulations.proposals import read_status

pytestmark = [pytest.mark.node, pytest.mark.slow]


@simulated(nodes=2, spares=1, policy="pqc_only")
async def test_the_only_log_with_the_third_voter_is_kept(sim, monkeypatch):
    await add_learner(sim, "node-3")
    leader = sim.leader
    budget = FaultBudget(sim)
    with monkeypatch.context() as patch:
        patch.setattr(Membership, "step", lambda *_: asyncio.sleep(0))
        await sim.operator.promote_member("node-3")
        await asyncio.sleep(1)
    async with asyncio.timeout(5):
        while len(read_status(leader).configuration.voters) < 3:  # noqa: ASYNC110
            await asyncio.sleep(0.00005)  # less than a message takes
    assert not budget.may_lose_log(leader)
    sim.hosts["node-3"].kill()
    assert not budget.may_lose_log(leader)
    await asyncio.sleep(20)
    assert budget.may_lose_log(leader)
