"""A version is not retired because a clock was wrong, or because a member was not asked."""

import asyncio
from datetime import timedelta

import pytest

from qkms_chaos.simulation.cluster.cluster import OPERATOR
from qkms_client import VersionState, errors
from simulations.directed import list_followers, simulated
from simulations.usage_tables import usage_tables as usage_tables

pytestmark = [pytest.mark.node, pytest.mark.slow]


async def retire(kms):
    await asyncio.sleep(5)
    return await kms.retire_version("a", 1, quiet=timedelta(0))


async def disable_old_version(sim):
    await sim.operator.create_key("a")
    row = await sim.operator.encrypt("a", b"old")
    await sim.operator.rotate_key("a")
    await retire(sim.operator)
    return row


@simulated(policy="pqc_only")
async def test_neither_a_slow_clock_nor_a_pinned_profile_destroys_a_version(sim):
    row = await disable_old_version(sim)
    slow = sim.hosts[list_followers(sim)[0]]
    async with sim.connect(OPERATOR, [slow.name]) as pinned:
        with pytest.raises(errors.AuditUnavailable, match="pin_endpoints"):
            await retire(pinned)
        slow.machine.clock_error_s = -200
        assert (await retire(sim.operator)).version.state is VersionState.SUSPENDED
        slow.machine.clock_error_s = 0
        with pytest.raises(errors.VersionDisabled):
            await pinned.decrypt("a", row.ciphertext)
    assert [call.method for call in (await retire(sim.operator)).wanted] == ["CryptoService/Decrypt"]

    await sim.operator.enable_version("a", 1)
    await retire(sim.operator)
    assert (await retire(sim.operator)).version.state is VersionState.DESTROY_SCHEDULED


@simulated(policy="pqc_only")
async def test_a_member_that_is_down_or_removed_keeps_the_version(sim):
    await disable_old_version(sim)
    lost = sim.hosts[list_followers(sim)[0]]
    with lost.keep_down():
        lost.kill()
        with pytest.raises(errors.AuditUnavailable, match=f"the calls at {lost.name} are unknown"):
            await retire(sim.operator)
        await sim.operator.remove_member(lost.name)
        with pytest.raises(errors.AuditUnavailable, match="complete only since"):
            await retire(sim.operator)
        await sim.operator.enable_version("a", 1)
        await retire(sim.operator)
        assert (await retire(sim.operator)).version.state is VersionState.DESTROY_SCHEDULED
