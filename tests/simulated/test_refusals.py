"""Refusals that a node cannot confirm with a quorum."""

import asyncio

import pytest

from qkms_chaos.simulation.cluster.configuration import OPERATOR
from qkms_chaos.simulation.cluster.workload.service import APP
from qkms_client import Rule
from qkms_client.consistency import STALE_OK
from qkms_client.errors import PermissionDenied
from simulations.directed import list_followers, simulated

pytestmark = [pytest.mark.node, pytest.mark.slow]


@simulated(policy="pqc_only")
async def test_a_node_decides_again_if_its_ledger_changed_while_it_waited_in_vain(sim):
    follower = list_followers(sim)[0]
    leader = sim.leader.name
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


@simulated(policy="pqc_only")
async def test_a_rotation_that_waits_for_its_node_to_catch_up_is_authorized_again(sim):
    operator = sim.operator
    follower = sim.hosts[list_followers(sim)[0]]
    await operator.create_policy("app", [Rule(("keys.*",), keys=("*",))])
    await operator.create_role("app", principals=[APP.uri], policies=["app"])
    await operator.create_key("data")
    await asyncio.sleep(1)
    with sim.isolate(follower.name):
        await operator.update_policy("app", [Rule(("keys.get",), keys=("*",))])
        await asyncio.sleep(60)
        call = asyncio.create_task(
            sim.connect(APP, [follower.name]).rotate_key("data", expected_primary_version=1)
        )
        await asyncio.sleep(0.1)
    with pytest.raises(PermissionDenied):
        await call
    assert sim.truth.latest.keys["data"].primary == 1
