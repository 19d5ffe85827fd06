"""What a node tells AWS KMS about the other nodes."""

import asyncio

import pytest

from simulations.directed import list_followers, simulated
from simulations.outages import killed

pytestmark = [pytest.mark.node, pytest.mark.slow]


@simulated(policy="pqc_only")
async def test_sealed_and_lost_nodes_are_not_reported_as_active(sim):
    me = sim.leader.name
    (sealed, other) = list_followers(sim)
    xks = sim.leader.node._listeners.api.xks

    async def read_statuses():
        await asyncio.sleep(5)
        statuses = xks.health.handler(None, None)
        return [statuses[name] for name in (me, sealed, other)]

    assert await read_statuses() == ["ACTIVE", "ACTIVE", "ACTIVE"]
    await sim.operator.seal(sealed)
    assert await read_statuses() == ["ACTIVE", "UNAVAILABLE", "ACTIVE"]
    with killed(sim, sealed, other):
        assert await read_statuses() == ["DEGRADED", "UNAVAILABLE", "UNAVAILABLE"]
        await asyncio.sleep(30)
        assert not xks.is_serving()
