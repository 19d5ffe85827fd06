"""Root epochs proceed when clocks are wrong, or have been."""

import asyncio

import pytest

from directed import list_followers, simulated, wait_for_root

pytestmark = [pytest.mark.node, pytest.mark.slow]

HOUR_S = 3_600


def set_clocks(sim, error_s):
    for host in sim.members:
        host.machine.clock_error_s = error_s


@simulated()
async def test_an_epoch_does_not_wait_for_a_node_that_is_down_while_the_ledgers_time_is_ahead(sim):
    set_clocks(sim, HOUR_S)
    await asyncio.sleep(2)
    await sim.operator.create_key("data")
    set_clocks(sim, 0)
    down = sim.hosts[list_followers(sim)[0]]
    with down.keep_down():
        down.kill()
        await sim.operator.rotate_root()
        assert await sim.wait_until(lambda: [root.epoch for root in sim.truth.roots_in_use] == [2], 20)


@simulated()
async def test_a_retry_that_was_planned_under_a_wrong_clock_is_not_postponed(sim):
    leader = sim.leader
    set_clocks(sim, HOUR_S)
    async with sim.qkd.faults["kme-crash"](leader.name, sim.runtime.make_rng("fault")):
        await sim.operator.rotate_root()
        await asyncio.sleep(5)
        set_clocks(sim, 0)
    await wait_for_root(sim, 2)


@simulated(nodes=2, policy="pqc_only", root_period_ms=600_000)
async def test_a_leader_whose_clock_is_more_than_a_period_ahead_does_not_rotate_the_root_without_end(sim):
    sim.leader.machine.clock_error_s = HOUR_S  # of two clocks neither is the majority's, so it goes on leading
    await asyncio.sleep(10)
    assert sim.truth.active_epoch <= 2
