"""The usage figures say which members cannot vouch for them."""

import asyncio
import time

import pytest

from qkms_chaos.simulation.cluster.cluster import OPERATOR
from simulations.directed import list_followers, simulated
from simulations.usage_tables import usage_tables as usage_tables

pytestmark = [pytest.mark.node, pytest.mark.slow]


@simulated(policy="pqc_only")
async def test_a_dead_member_delays_only_the_first_part_of_a_listing(sim):
    await sim.operator.create_key("a")
    dead = sim.hosts[list_followers(sim)[0]]
    with dead.keep_down():
        dead.kill()
        first = await sim.operator.last_uses(["a"])
        begun = time.monotonic()
        second = await sim.operator.last_uses(["a"], earlier=first)
        assert time.monotonic() - begun < 1, "in virtual time"
    assert second.coverage.unknown == first.coverage.unknown
    assert dead.name in second.coverage.unknown[0]


@simulated(policy="pqc_only")
async def test_a_member_whose_audit_folder_was_rolled_back_does_not_vouch_for_it(sim):
    await sim.operator.create_key("a")
    host = sim.hosts[list_followers(sim)[0]]
    assert (await sim.operator.key_usage("a")).coverage.complete_since
    await host.stop()
    earlier = {path: data for path, data in host.machine.disk.image().items() if "/audit/" in path}
    host.start()
    async with sim.connect(OPERATOR, [host.name]) as pinned:
        await sim.retry(lambda: pinned.encrypt("a", b"data"))
        await pinned.anchor_audit(host.name)
    await host.stop()
    host.replace_disk(host.machine.disk.image() | earlier)
    host.start()
    await asyncio.sleep(10)
    [doubt] = (await sim.operator.key_usage("a")).coverage.unknown
    assert f"{host.name} are unknown: it cannot confirm that its audit log is whole" in doubt


@simulated(policy="pqc_only")
async def test_the_figures_are_complete_only_since_a_member_took_its_calls_with_it(sim):
    await sim.operator.create_key("a")
    leaving = list_followers(sim)[0]
    before = (await sim.operator.key_usage("a")).coverage.complete_since
    await asyncio.sleep(10)
    await sim.operator.remove_member(leaving)
    await asyncio.sleep(10)
    coverage = (await sim.operator.key_usage("a")).coverage
    assert coverage.complete_since == coverage.removed[leaving] > before
