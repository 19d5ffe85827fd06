"""A root records its links' highest QBER of the last day, whatever the KMEs say about the age of their keys."""

import asyncio

import pytest
from msgspec.structs import replace

from qkms_chaos.simulation.cluster.qkd.defects import NO_QBER
from qkms_chaos.simulation.cluster.qkd.network import QkdPlan
from qkms_chaos.simulation.cluster.sites import Sites
from qkms_client.errors import QberTooHigh
from qkms_node.config.qkd import AlarmsSection
from qkms_qkd.kme.faults import KmeFaults
from simulations.directed import simulated, wait_for_root
from simulations.directed_qkd import read_link, read_root, read_seeding

pytestmark = [pytest.mark.node, pytest.mark.slow]

PAIR = Sites.parse("a:1 b:2", links="a-b")
ENDS = "node-1", "node-2"
NOTICE_S = 12


async def rotate(sim):
    """Returns the QBER of a new root."""
    epoch = max(sim.truth.roots) + 1
    await sim.operator.rotate_root()
    await wait_for_root(sim, epoch)
    assert sim.truth.active_epoch == epoch
    return pytest.approx((await read_root(sim)).qber)


async def raise_qber(sim, by):
    await asyncio.sleep(NOTICE_S)
    async with sim.qkd.disturb("a", "b", extra_misalignment=by):
        await asyncio.sleep(NOTICE_S)
    await asyncio.sleep(2 * NOTICE_S)


def fix_baseline(config):
    return replace(config, qkd=replace(config.qkd, alarms=AlarmsSection(qber_baseline=0.02)))


@pytest.mark.parametrize(
    "plan",
    [{"qkd": QkdPlan(prefetch=True)}, {"qkd": QkdPlan(extensions=True)}, {"qkd": QkdPlan(protocol="skip")}],
)
@simulated(sites=PAIR, configure=fix_baseline)
async def test_a_tap_counts_after_its_alarm_until_both_ends_are_reset(sim, plan):
    await raise_qber(sim, 0.05)
    for ends in (ENDS, ENDS[::-1]):
        assert await rotate(sim) == 0.07
        with pytest.raises(QberTooHigh):
            await sim.operator.create_key("strict", max_qber=0.03)
        await sim.operator.reset_link_baseline(*ends)
        await asyncio.sleep(3)
    assert await rotate(sim) == 0.02
    await sim.operator.create_key("strict", max_qber=0.03)


@pytest.mark.parametrize("blind_site", ["a", "b"])
@simulated(sites=PAIR)
async def test_one_measuring_end_is_enough(sim, blind_site):
    async with sim.qkd.hold(NO_QBER, blind_site):
        await raise_qber(sim, 0.005)
        assert await rotate(sim) == 0.025
        for node in ENDS:
            assert "no-qber" not in [each.code for each in (await sim.operator.status(node)).findings]


@simulated(sites=PAIR, qkd=QkdPlan(reports_qber=False))
async def test_without_a_gauge_the_status_says_that_taps_cannot_be_seen(sim):
    await asyncio.sleep(3)
    for node in ENDS:
        assert "no-qber" in [each.code for each in (await sim.operator.status(node)).findings]
    with pytest.raises(QberTooHigh) as caught:
        await sim.operator.create_key("strict", max_qber=0.03)
    assert "telemetry" in caught.value.message


@simulated(sites=Sites.parse("a:1,2 b:3", links="a-b"))
async def test_a_rebuilt_node_waits_without_burning_keys_and_the_advice_gets_it_the_root(sim):
    await sim.operator.create_key("strict", max_qber=0.03)
    await raise_qber(sim, 0.011)
    drawn = len(sim.qkd.deliveries)
    sim.hosts["node-3"].replace_disk()
    await asyncio.sleep(60)
    assert len(sim.qkd.deliveries) == drawn
    reason = await read_seeding(sim, "node-1")
    assert "3.10%" in reason
    assert "qkms links reset-baseline node-1 node-3" in reason
    await sim.operator.reset_link_baseline("node-1", "node-3")
    await wait_for_root(sim)
    assert len(sim.qkd.deliveries) == drawn + 1


@simulated(sites=PAIR, qkd=QkdPlan(extensions=True))
async def test_a_store_that_has_been_full_for_three_days_is_used(sim):
    for site in "ab":
        await sim.qkd.get_site(site).kme.switches.set(KmeFaults(clock_s=3 * 86_400))
    [key] = await sim.qkd.open_link(*ENDS).draw()
    assert key.age_s >= 3 * 86_400
    assert await rotate(sim) == 0.02
    assert [(await read_link(sim, *ends)).discarded_key_count for ends in (ENDS, ENDS[::-1])] == [0, 0]
