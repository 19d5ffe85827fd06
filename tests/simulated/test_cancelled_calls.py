"""Calls that end at an unlucky await."""

import asyncio
from functools import partial

import pytest

from qkms_chaos.simulation.cluster.rpc.transport import reset
from qkms_client.aio.batching import STREAM_THRESHOLD
from simulations.directed import simulated

pytestmark = pytest.mark.node


@simulated(nodes=1, policy="pqc_only")
async def test_a_broken_stream_ends_quietly_and_gives_back_its_bytes(sim):
    await sim.operator.create_key("data")
    streams = []
    sim.transport.disturbers.append(
        lambda _, call: call.served.method.endswith("/Stream") and streams.append(call)
    )
    await asyncio.gather(*(sim.operator.encrypt("data", b"x") for _ in range(2 * STREAM_THRESHOLD)))
    budget = sim.leader.node._listeners.api.pipeline.limiter.bytes
    assert budget.used
    sim.runtime.agenda.after(0, partial(reset, *streams))
    await asyncio.sleep(1)
    assert not budget.used
