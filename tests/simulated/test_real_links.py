"""Links as devices really behave: cut with keys in store, late, slow, one-way, and with misleading figures."""

import asyncio
from contextlib import suppress
from dataclasses import replace as replace_field

import pytest
from msgspec.structs import replace

from qkd_rigs.learnt_links import learnt_links as learnt_links
from qkms_chaos.simulation.cluster.qkd.defects import DRAWS_FAIL, LATE_KEYS, NO_QBER, NOISY_CUT, ZERO_QBER
from qkms_chaos.simulation.cluster.qkd.network import QkdPlan
from qkms_chaos.simulation.cluster.sites import Sites
from qkms_client.errors import InvalidField, LinkNotFound
from qkms_client.types import Grade, LinkAlarmKind, LinkState
from qkms_node.config.telemetry import TelemetrySection
from qkms_node.service.qkd.monitoring import history_file
from qkms_node.service.qkd.root_reserve import RESERVED
from qkms_qkd.errors import LinkError
from simulations.directed import simulated, wait_for_root
from simulations.directed_qkd import count_keys, drain, read_link, read_root, read_seeding
from simulations.outages import killed

pytestmark = [pytest.mark.node, pytest.mark.slow]

PAIR = Sites.parse("a:1 b:2", links="a-b")
CHAIN = Sites.parse("a:1 b:2 c:3", links="a-b b-c")
NOTICE_S = 12


def change(section, **settings):
    return lambda config: replace(config, **{section: replace(getattr(config, section), **settings)})


def list_ends(sim):
    """The leader, and the other node."""
    return sorted(sim.hosts, key=lambda name: name != sim.leader.name)


async def lead(sim, node):
    if sim.leader.name != node:
        await sim.operator.transfer_leadership(node)
        assert await sim.wait_until(lambda: sim.leader is sim.hosts[node])


async def rotate(sim):
    """Returns the next root, which must need no second attempt."""
    epoch = max(sim.truth.roots) + 1
    await sim.operator.rotate_root()
    await wait_for_root(sim, epoch)
    root = await read_root(sim)
    assert (root.epoch, root.grade) == (epoch, Grade.QKD_PQC)
    return root


async def check_waits(sim, *words):
    epochs = list(sim.truth.roots)
    await sim.operator.rotate_root()
    await asyncio.sleep(NOTICE_S)
    assert list(sim.truth.roots) == epochs
    reason = await read_seeding(sim, sim.leader.name)
    assert all(word in reason for word in words), reason


def start_rekeying(sim):
    """Lets every node ask for keys for Raft's traffic, which is not encrypted in the simulation."""

    async def rekey(links):
        while True:
            for peer in sorted(links.peers):
                with suppress(LinkError):
                    await links.draw(peer, for_root=False, can_wait=True)
            await asyncio.sleep(0.7)

    for host in sim.members:
        host.process.spawn(rekey(host.node.base.links))


async def list_findings(sim, node):
    return {finding.code: finding.message for finding in (await sim.operator.status(node)).findings}


@pytest.mark.parametrize("plan", [{}, {"qkd": QkdPlan(prefetch=True, key_count="absent")}])
@simulated(sites=PAIR)
async def test_a_cut_link_seeds_roots_until_its_stock_is_used_up(sim, plan):
    await asyncio.sleep(NOTICE_S)
    async with sim.qkd.hold(NOISY_CUT, "a", "b"), sim.qkd.cut("a", "b"):
        await asyncio.sleep(NOTICE_S)
        for _ in range(3):
            assert (await rotate(sim)).qber == pytest.approx(0.02)
        link = await read_link(sim, *list_ends(sim))
        assert (link.state, link.error, link.qber) == (LinkState.DOWN, "", None)
        assert {"link-down", "qber-high"} & (await list_findings(sim, "node-1")).keys() == {"link-down"}
        await drain(sim.qkd, "node-1", "node-2")
        await check_waits(sim, "is down, and its stock is used up")
    await wait_for_root(sim, 5)
    assert max(sim.truth.roots) == 5


@simulated(sites=PAIR, configure=change("qkd", max_stock_age_ms=0))
async def test_a_cut_link_supplies_nothing_if_the_operator_says_so(sim):
    async with sim.qkd.cut("a", "b"):
        await asyncio.sleep(NOTICE_S)
        await check_waits(sim, "LINK_DOWN")


@simulated(sites=PAIR)
async def test_a_cut_does_not_end_the_alarm_of_an_eavesdropper(sim):
    await asyncio.sleep(NOTICE_S)
    async with sim.qkd.disturb("a", "b", intercept_resend=0.1):
        await asyncio.sleep(NOTICE_S)
        async with sim.qkd.cut("a", "b"):
            await asyncio.sleep(NOTICE_S)
            await check_waits(sim, "QBER_RISE")


@simulated(sites=CHAIN)
async def test_no_epoch_is_staged_for_a_stock_that_the_cut_makes_unavailable(sim):
    await lead(sim, "node-1")
    await asyncio.sleep(NOTICE_S)
    async with sim.qkd.cut("b", "c"), sim.qkd.hold(("silent", "kme-c"), "b"):
        await asyncio.sleep(2 * NOTICE_S)
        await check_waits(sim, "at node-2", "is down, and its stock is not delivered")
    await wait_for_root(sim, 2)


@simulated(sites=PAIR)
async def test_raft_leaves_the_last_keys_of_a_cut_link_for_the_root(sim):
    async with sim.qkd.cut("a", "b"):
        await asyncio.sleep(NOTICE_S)
        start_rekeying(sim)
        await asyncio.sleep(NOTICE_S)
        assert 0 < count_keys(sim.qkd, "node-1", "node-2") <= RESERVED
        await rotate(sim)


@pytest.mark.parametrize("plan", [{}, {"qkd": QkdPlan(take_turns=True)}])
@simulated(sites=PAIR)
async def test_a_key_that_reaches_the_far_kme_late_aborts_no_epoch(sim, plan):
    async with sim.qkd.hold(LATE_KEYS, "a", "b"):
        await rotate(sim)


@pytest.mark.parametrize(
    "plan",
    [
        {},
        {"qkd": QkdPlan(prefetch=True)},
        {"qkd": QkdPlan(kmes_per_site=2), "sites": replace_field(PAIR, declared="sites")},
    ],
)
@simulated(sites=PAIR)
async def test_failing_draws_raise_an_alarm_until_one_succeeds(sim, plan):
    leader, _ = list_ends(sim)
    async with sim.qkd.hold(DRAWS_FAIL, leader):
        for _ in range(2):
            await sim.operator.rotate_root()
            await asyncio.sleep(NOTICE_S)
        await asyncio.sleep(NOTICE_S)
        [alarm] = await sim.operator.list_link_alarms(leader, history=True)
        assert (alarm.kind, "but no key: returned HTTP 500" in alarm.cause) == (LinkAlarmKind.KME_ERROR, True)
        has_standby = sim.plan.qkd.kmes_per_site == 2
        assert ("standby-kme-down" if has_standby else "link-down") in await list_findings(sim, leader)
    await asyncio.sleep(2 * NOTICE_S)
    assert not await sim.operator.list_link_alarms(leader)
    await wait_for_root(sim, 2)


@pytest.mark.parametrize(
    "plan",
    [
        {"sites": CHAIN, "qkd": QkdPlan(secret_bps=8)},
        {"sites": CHAIN, "qkd": QkdPlan(secret_bps=8, key_count="absent")},
        {"qkd": QkdPlan(secret_bps=8, prefetch=True)},
    ],
)
@simulated(ready=False)
async def test_the_first_keys_of_slow_links_go_to_the_root(sim, plan):
    await asyncio.sleep(2)
    start_rekeying(sim)
    await asyncio.sleep(32 + 25)  # each link has made one key
    assert (sim.truth.active_epoch, list(sim.truth.roots)) == (1, [1])


@simulated(sites=CHAIN, qkd=QkdPlan(key_count="absent"))
async def test_a_staged_epoch_waits_for_the_next_key_of_a_distant_link(sim):
    await lead(sim, "node-1")
    async with sim.qkd.hold(("exhausted", ""), "b", "c"):
        await sim.operator.rotate_root()
        await asyncio.sleep(40)
        assert "waits for QKD keys to node-3" in await read_seeding(sim, "node-1")
    await wait_for_root(sim, 2)
    assert max(sim.truth.roots) == 2


@simulated(sites=PAIR, ready=False, qkd=QkdPlan(secret_bps=256))
async def test_a_qber_of_0_is_no_measurement(sim):
    async with sim.qkd.hold(ZERO_QBER, "a", "b"):
        await wait_for_root(sim)
        await asyncio.sleep(2 * NOTICE_S)
        link = await read_link(sim, "node-1", "node-2")
        assert (link.qber, link.qber_baseline) == (None, None)
    await asyncio.sleep(2 * NOTICE_S)
    assert (await read_link(sim, "node-1", "node-2")).qber_baseline == pytest.approx(0.02)
    await rotate(sim)


@simulated(sites=PAIR, qkd=QkdPlan(extensions=True))
async def test_a_reset_baseline_accepts_a_changed_link_but_none_of_its_suspect_keys(sim):
    await asyncio.sleep(NOTICE_S)
    leader, peer = list_ends(sim)
    async with sim.qkd.disturb("a", "b", extra_misalignment=0.02):
        await asyncio.sleep(NOTICE_S)
        await drain(sim.qkd, leader, peer)
        await check_waits(sim, "QBER_RISE", "reset-baseline")
        with pytest.raises(LinkNotFound):
            await sim.operator.reset_link_baseline(leader, "node-9")
        with pytest.raises(InvalidField, match="kme_id"):
            await sim.operator.reset_link_baseline(leader, peer, kme="other")
        stored = count_keys(sim.qkd, leader, peer)
        assert await sim.operator.reset_link_baseline(leader, peer) == pytest.approx(0.02)
        await asyncio.sleep(NOTICE_S)
        assert f"at {peer}" in await read_seeding(sim, leader), "the other end would refuse the key"
        await sim.operator.reset_link_baseline(peer, leader)
        await wait_for_root(sim, 2)
        await asyncio.sleep(NOTICE_S)
        link = await read_link(sim, leader, peer)
        assert link.qber_baseline == pytest.approx(0.04)
        assert link.discarded_key_count >= stored > 0


@simulated(sites=PAIR, ready=False, qkd=QkdPlan(secret_bps=256))
async def test_the_qber_of_the_receiving_end_is_recorded_and_obeyed(sim):
    await wait_for_root(sim)
    await lead(sim, "node-1")
    async with sim.qkd.hold(NO_QBER, "a"):
        await asyncio.sleep(NOTICE_S)
        async with sim.qkd.disturb("a", "b", extra_misalignment=0.005):
            await asyncio.sleep(NOTICE_S)
            assert (await rotate(sim)).qber == pytest.approx(0.025)
        async with sim.qkd.disturb("a", "b", intercept_resend=0.2):
            await asyncio.sleep(NOTICE_S)
            await check_waits(sim, "at node-2", "QBER_RISE")


async def lose_history(sim, node):
    with killed(sim, node):
        disk = sim.hosts[node].disk
        disk.go_back({name: data for name, data in disk.image().items() if history_file.FILE_NAME not in name})
    await asyncio.sleep(NOTICE_S)


@simulated(sites=PAIR)
async def test_a_rise_that_only_the_other_end_remembers_is_recorded(sim):
    await lead(sim, "node-1")
    await asyncio.sleep(NOTICE_S)
    async with sim.qkd.disturb("a", "b", extra_misalignment=0.005):
        await asyncio.sleep(NOTICE_S)
    await asyncio.sleep(NOTICE_S)
    await lose_history(sim, "node-1")
    await lead(sim, "node-1")
    assert (await rotate(sim)).qber == pytest.approx(0.025)


@simulated(sites=PAIR)
async def test_gauges_that_fall_to_zero_leave_the_worse_end_or_an_unknown_qber(sim):
    await lead(sim, "node-1")
    await asyncio.sleep(NOTICE_S)
    async with sim.qkd.hold(ZERO_QBER, "b"):
        await asyncio.sleep(NOTICE_S)
        assert (await rotate(sim)).qber == pytest.approx(0.02)
        async with sim.qkd.hold(ZERO_QBER, "a"):
            await asyncio.sleep(NOTICE_S)
            assert (await rotate(sim)).qber == 1, "unknown counts as the worst"


def read_percent(config):
    telemetry = (TelemetrySection(qber="/status_extension/qber", qber_unit="percent"),)
    return change("qkd", kmes=tuple(replace(kme, telemetry=telemetry) for kme in config.qkd.kmes))(config)


@simulated(sites=PAIR, qkd=QkdPlan(extensions=True), configure=read_percent)
async def test_a_fraction_that_is_read_as_a_percentage_is_reported(sim):
    assert "qber_unit" in (await list_findings(sim, "node-1"))["qber-implausible"]


@simulated(sites=PAIR, ready=False, qkd=QkdPlan(look_alike=True))
async def test_one_kme_at_both_ends_of_a_declared_link_seeds_no_root(sim):
    await asyncio.sleep(2 * NOTICE_S)
    assert not sim.truth.roots
    assert "allow_shared_kme" in await read_seeding(sim, sim.leader.name)


def forbid_at_the_second_node(config):
    return change("qkd", allow_shared_kme=config.node.id != "node-2")(config)


@simulated(sites=PAIR, configure=lambda config: use_one_url(forbid_at_the_second_node(config)))
async def test_the_receiving_end_can_forbid_a_shared_kme_too(sim):
    await lead(sim, "node-1")
    for site in "ab":
        sim.qkd.get_site(site).certificate = "0" * 64
    await asyncio.sleep(2 * NOTICE_S)
    await check_waits(sim, "at node-2", "allow_shared_kme")


def use_one_url(config):
    return change("qkd", kmes=tuple(replace(kme, kme_url="https://kme") for kme in config.qkd.kmes))(config)


@simulated(sites=PAIR, ready=False, configure=use_one_url)
async def test_one_server_that_shows_each_end_another_id_is_a_finding(sim):
    for site in "ab":
        sim.qkd.get_site(site).certificate = "0" * 64
    await asyncio.sleep(NOTICE_S)
    assert "shared-kme" in await list_findings(sim, "node-1")


@pytest.mark.parametrize("allowed", [True, False])
def test_one_kme_at_both_ends_is_a_finding_unless_it_is_allowed(allowed):
    plan = QkdPlan(look_alike=True, secret_bps=1)  # no key, since the invariants know that the KMEs lie

    @simulated(sites=PAIR, ready=False, qkd=plan, configure=change("qkd", allow_shared_kme=allowed))
    async def run(sim):
        await asyncio.sleep(NOTICE_S)
        assert ("shared-kme" in await list_findings(sim, "node-1")) is not allowed
        assert ("KEY_NOT_QUANTUM" in (await read_link(sim, "node-1", "node-2")).error) is not allowed

    run()
