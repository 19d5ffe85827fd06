"""A lease ends within the key's bound after the last quorum, also if its node was already stale."""

import asyncio
from datetime import timedelta

import pytest

from qkms_chaos.simulation.cluster.configuration import OPERATOR
from qkms_client import QkmsError
from simulations.directed import list_followers, simulated

pytestmark = [pytest.mark.node, pytest.mark.slow]

BOUND_S = 20


@simulated(policy="pqc_only")
async def test_a_lease_from_a_stale_follower_has_only_the_rest_of_the_bound(sim):
    await sim.operator.create_key("data", max_staleness=timedelta(seconds=BOUND_S), allow_leases=True)
    await asyncio.sleep(1)
    follower = list_followers(sim)[0]
    leased = sim.connect(OPERATOR, [follower], timeout_s=0.2, attempt_timeout_s=0.2).leased_key("data")
    with sim.isolate(follower):
        cut = sim.runtime.now
        await sim.connect(OPERATOR, [sim.leader.name]).disable_key("data")
        await asyncio.sleep(BOUND_S * 0.4)
        assert (await leased.encrypt(b"data")).header is None
        with sim.hosts[follower].keep_down():  # or a renewal might shorten the lease
            sim.hosts[follower].kill()
            await asyncio.sleep(cut + BOUND_S * 0.9 - sim.runtime.now)
            assert (await leased.encrypt(b"data")).header is None
            await asyncio.sleep(cut + BOUND_S + 0.01 - sim.runtime.now)
            with pytest.raises(QkmsError):
                await leased.encrypt(b"data")
