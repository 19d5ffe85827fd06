"""Clusters whose round trip is longer than their heartbeat."""

import pytest

from simulations.directed import simulated

pytestmark = pytest.mark.node


@pytest.mark.parametrize("plan", [{"round_trip_ms": 80}, {"round_trip_ms": 300}], ids=str)
@simulated(heartbeat_ms=40)
async def test_a_distant_cluster_gets_a_root_and_serves_keys(sim, plan):
    await sim.operator.create_key("data")
    encrypted = await sim.operator.encrypt("data", b"secret")
    assert encrypted.grade.name == "QKD_PQC"
    assert (await sim.operator.decrypt("data", encrypted)).plaintext == b"secret"
