"""Root epochs proceed and lifetimes hold when clocks are wrong, or have been."""

import asyncio
import time
from datetime import timedelta

import pytest

from qkms_client import CertificateSelector, errors
from simulations.directed import list_followers, simulated, wait_for_root

pytestmark = [pytest.mark.node, pytest.mark.slow]

HOUR_S = 3_600
WEEK_S = 7 * 24 * HOUR_S
MINUTE = timedelta(minutes=1)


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


@simulated()
async def test_lifetimes_hold_after_all_clocks_were_a_week_ahead(sim):
    async def list_tokens():
        return {each.principal async for each in sim.operator.list_tokens()}

    set_clocks(sim, WEEK_S)
    await asyncio.sleep(2)
    await sim.operator.create_token("made-while-wrong", ttl=MINUTE, max_ttl=MINUTE)
    set_clocks(sim, 0)
    assert await sim.wait_until(lambda: sim.truth.time_ms <= time.time() * 1000, 20), "without any write"
    await sim.operator.create_token("made-afterwards", ttl=MINUTE, max_ttl=MINUTE)
    assert len(await list_tokens()) == 2
    assert "clock-set-back" in [each.code for each in (await sim.operator.status(sim.leader.name)).findings]
    await asyncio.sleep(62)
    assert not await list_tokens()


@simulated()
async def test_a_revocation_from_a_wrong_time_is_replaced_only_with_force(sim):
    selector = CertificateSelector(principal="spiffe://example/service/stolen")
    set_clocks(sim, HOUR_S)
    await asyncio.sleep(2)
    await sim.operator.revoke_certificates(selector)
    set_clocks(sim, 0)
    assert await sim.wait_until(lambda: sim.truth.time_ms <= time.time() * 1000, 20)
    with pytest.raises(errors.RevocationUnsafe, match="whose time is in the future"):
        await sim.operator.revoke_certificates(selector)
    replaced = await sim.operator.revoke_certificates(selector, force=True)
    assert replaced.revocation.selector.issued_before.timestamp() < time.time() + 1


@simulated()
async def test_the_time_follows_neither_a_minority_back_nor_a_short_step(sim):
    await sim.operator.create_key("data")
    set_clocks(sim, -HOUR_S)
    await asyncio.sleep(5)
    set_clocks(sim, 0)
    sim.leader.machine.clock_error_s = -HOUR_S
    await asyncio.sleep(15)
    await sim.operator.rotate_key("data")
    with sim.leader.node.base.store.view() as state:
        assert not state.rewinds
