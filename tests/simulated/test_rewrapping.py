"""When key versions move to a new root epoch."""

import asyncio

import pytest

from qkms_node.service.root_epochs.rewrapper import SETTLE_MS
from simulations.directed import list_followers, simulated
from simulations.joining import add_learner
from simulations.outages import killed

pytestmark = [pytest.mark.node, pytest.mark.slow]


@simulated(policy="pqc_only", spares=1)
async def test_a_learners_confirmation_does_not_end_the_wait_for_a_voter(sim):
    await sim.operator.create_key("data")
    voter = list_followers(sim)[0]
    await add_learner(sim, "node-4")
    with killed(sim, voter):
        await sim.operator.rotate_root()
        assert await sim.wait_until(lambda: 2 in sim.truth.roots and "node-4" in sim.truth.roots[2].confirmed)
        await asyncio.sleep(SETTLE_MS / 2000)
        assert sim.truth.latest.versions["data", 1].epoch == 1
        assert await sim.wait_until(lambda: sim.truth.latest.versions["data", 1].epoch == 2, SETTLE_MS / 1000)
