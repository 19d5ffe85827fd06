"""A version is not retired because a clock was wrong, or because a member was not asked."""

import asyncio
from datetime import timedelta

import pytest

from qkms_chaos.simulation.cluster.cluster import OPERATOR
from qkms_client import VersionState, errors
from simulations.directed import list_followers, simulated

pytestmark = [pytest.mark.node, pytest.mark.slow]


@simulated(policy="pqc_only")
async def test_neither_a_slow_clock_nor_a_pinned_profile_hides_a_call(sim):
    async def retire(kms=sim.operator):
        await asyncio.sleep(5)
        return await kms.retire_version("a", 1, quiet=timedelta(0))

    await sim.operator.create_key("a")
    row = await sim.operator.encrypt("a", b"old")
    await sim.operator.rotate_key("a")
    await retire()
    slow = sim.hosts[list_followers(sim)[0]]
    async with sim.connect(OPERATOR, [slow.name]) as pinned:
        with pytest.raises(errors.AuditUnavailable, match="which you cannot reach"):
            await retire(pinned)
        slow.machine.clock_error_s = -200
        with pytest.raises(errors.AuditUnavailable, match=f"the clock of {slow.name} is 200 s behind"):
            await retire()
        with pytest.raises(errors.VersionDisabled):
            await pinned.decrypt("a", row.ciphertext)
    slow.machine.clock_error_s = 0
    assert [call.node for call in (await retire()).wanted] == [slow.name]

    await sim.operator.enable_version("a", 1)
    await retire()
    assert (await retire()).version.state is VersionState.DESTROY_SCHEDULED
