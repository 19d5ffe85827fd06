"""Cut fibres, eavesdroppers and empty stores: what becomes of the root, and what the operator is told."""

import asyncio
from contextlib import AsyncExitStack
from uuid import uuid4

import pytest
from msgspec.structs import replace

from qkd_rigs.learnt_links import learnt_links as learnt_links
from qkms_chaos.simulation.cluster.qkd.network import HEARTBEAT_S, QkdPlan
from qkms_chaos.simulation.cluster.sites import Sites
from qkms_client.errors import EpochConflict, StoreExhausted
from qkms_client.types import AlarmSeverity, EventType, Grade, LinkAlarmKind, LinkState
from qkms_node.config.qkd import AlarmsSection
from simulations.directed import list_followers, simulated, wait_for_root
from simulations.directed_qkd import (
    change_root,
    count_keys,
    drain,
    list_events,
    list_mutations,
    read_link,
    read_root,
    read_seeding,
)
from simulations.outages import killed

pytestmark = [pytest.mark.node, pytest.mark.slow]

NOTICE_S = HEARTBEAT_S + 4
"""The far KME hears of a fault with the next heartbeat, and its node with the next poll."""


@pytest.mark.parametrize("fault", ["cut", "eavesdropper"])
@pytest.mark.parametrize("leads", [True, False])
@simulated()
async def test_the_root_waits_while_a_node_has_no_working_link(sim, fault, leads):
    client = sim.operator
    leader = sim.leader.name
    lonely = leader if leads else list_followers(sim)[0]
    peers = [name for name in sim.hosts if name != lonely]
    await client.create_key("data")
    async with AsyncExitStack() as faults:
        for peer in peers:
            # A quarter of the intercepted pulses are errors, so the QBER is above the 11% that leave no key.
            await faults.enter_async_context(
                sim.qkd.cut(lonely, peer, drained=True)
                if fault == "cut"
                else sim.qkd.disturb(lonely, peer, intercept_resend=0.6)
            )
        await asyncio.sleep(NOTICE_S)
        for peer in peers:
            assert (await read_link(sim, lonely, peer)).state is LinkState.DOWN
            assert (await read_link(sim, peer, lonely)).state is LinkState.DOWN
        await client.rotate_root(expected_epoch=1)
        await asyncio.sleep(10)
        assert f"kme-{leader}" in await read_seeding(sim, leader)
        assert (await client.decrypt("data", await client.encrypt("data", b"x"))).plaintext == b"x"
        assert (await client.rotate_key("data")).version.root_epoch == sim.truth.active_epoch == 1
    await wait_for_root(sim, 2)
    assert (await read_root(sim)).grade is Grade.QKD_PQC
    with pytest.raises(EpochConflict):
        await client.rotate_root(expected_epoch=1)


def refuse_on_exhaustion(config):
    config = replace(config, qkd=replace(config.qkd, alarms=AlarmsSection(on_qber_rise="report")))
    return change_root(on_exhaustion="refuse")(config)


@simulated(nodes=2, policy="prefer_qkd", configure=refuse_on_exhaustion)
async def test_a_root_without_keys_is_refused_at_once_reported_and_audited(sim):
    client = sim.operator
    leader = sim.leader.name
    peer = list_followers(sim)[0]
    watch = client.watch_keys()
    await watch.open()
    # Just below 11% the nodes accept the link, but it distils next to nothing.
    async with sim.qkd.disturb(leader, peer, extra_misalignment=0.0899):
        await asyncio.sleep(NOTICE_S)
        await drain(sim.qkd, leader, peer)
        await asyncio.sleep(NOTICE_S)
        link = await read_link(sim, leader, peer)
        assert link.stored_key_count == 0
        assert "STORE_EXHAUSTED" in link.error

        first, second = str(uuid4()), str(uuid4())
        for request_id in (first, first, second):
            asked = sim.runtime.now
            with pytest.raises(StoreExhausted, match=f"kme-{leader}.*STORE_EXHAUSTED"):
                await client.rotate_root(expected_epoch=1, request_id=request_id)
            assert sim.runtime.now - asked < 1
        await asyncio.sleep(10)  # twice the time after which prefer_qkd would fall back
        assert [await read_seeding(sim, node) for node in sim.hosts] == [""] * 2
    await asyncio.sleep(3 * NOTICE_S)
    assert (await read_link(sim, leader, peer)).state is LinkState.UP
    assert list(sim.truth.roots) == [1], "no new root, neither later nor without QKD"

    refusals = [event.name for event in await list_events(watch) if event.type is EventType.ROOT_REFUSED]
    assert refusals == ["rootEpochs/1"] * 2, "one event for each request, none for its retry"
    audited = [(record.method, record.resource) for record in await list_mutations(sim)]
    assert [resource for method, resource in audited if method == "refuse_root"] == refusals
    for step in ("major", "cleared"):
        assert ("report_link_alarm", f"links/{leader}/{peer}/alarms/store_low/{step}") in audited
    await client.rotate_root(expected_epoch=1)
    await wait_for_root(sim, 2)
    assert (await read_root(sim)).grade is Grade.QKD_PQC


def list_rises(alarms, peer):
    return [a.severity for a in alarms if a.peer_node_id == peer and a.kind is LinkAlarmKind.QBER_RISE]


async def learn_baselines(sim):
    leader = sim.leader.name
    (peer, third) = list_followers(sim)
    while (await read_link(sim, leader, peer)).qber_baseline is None:  # noqa: ASYNC110
        await asyncio.sleep(2)
    await asyncio.sleep(4)
    return leader, peer, third


@simulated()
async def test_an_eavesdropper_on_a_tenth_of_the_pulses_raises_an_alarm_at_both_ends(sim):
    leader, peer, third = await learn_baselines(sim)
    before = await read_link(sim, leader, peer)
    assert not before.alarms
    async with sim.qkd.disturb(leader, peer, intercept_resend=0.1):
        await asyncio.sleep(NOTICE_S)
        for node, other in ((leader, peer), (peer, leader)):
            link = await read_link(sim, node, other)
            assert list_rises(link.alarms, other) == [AlarmSeverity.MAJOR]
            assert link.qber == pytest.approx(before.qber + 0.025, abs=0.002), "far from the 11% that leave no key"
            assert link.qber_baseline == pytest.approx(before.qber)
            assert 0 < link.skr < before.skr
            assert link.state is LinkState.DOWN
            assert "QBER_RISE" in link.error
            assert (await sim.operator.list_link_samples(node, other))[-1].qber == link.qber
        assert not (await read_link(sim, leader, third)).alarms
    await asyncio.sleep(2 * NOTICE_S)
    sim.hosts[peer].kill()
    history = await sim.retry(lambda: sim.operator.list_link_alarms(peer, history=True))
    assert list_rises(history, leader) == [AlarmSeverity.MAJOR, AlarmSeverity.CLEARED]


@simulated(policy="prefer_qkd", qkd=QkdPlan(extensions=True))
async def test_no_key_that_was_distilled_under_an_eavesdropper_seeds_a_root(sim):
    client = sim.operator
    leader, peer, third = await learn_baselines(sim)
    await client.create_key("early")
    detour = AsyncExitStack()
    await detour.enter_async_context(sim.qkd.cut(third, peer, drained=True))
    watch = client.watch_keys()
    await watch.open()
    async with sim.qkd.disturb(leader, peer, intercept_resend=0.1):
        await asyncio.sleep(NOTICE_S)
        stored = count_keys(sim.qkd, leader, peer)
        await drain(sim.qkd, leader, peer)
        await client.rotate_root()
        await wait_for_root(sim, 2)
        assert (await read_root(sim)).grade is Grade.PQC
        early = await client.encrypt("early", b"attack at dawn")
        assert early.grade is Grade.QKD_PQC, "its version is older"
        assert (await client.rotate_key("early")).version.grade is Grade.PQC
        assert await sim.wait_until(lambda: count_keys(sim.qkd, leader, peer) == stored)

    await wait_for_root(sim, 3)
    await detour.aclose()
    resumed = await read_root(sim)
    assert resumed.grade is Grade.QKD_PQC
    assert resumed.qber == pytest.approx(0.044)
    discarded = [(await read_link(sim, *ends)).discarded_key_count for ends in ((leader, peer), (peer, leader))]
    assert sum(discarded) >= stored
    assert (await client.decrypt("early", early.ciphertext)).plaintext == b"attack at dawn"
    assert (await client.rotate_key("early")).version.grade is Grade.QKD_PQC

    events = await list_events(watch)
    alarm = f"links/{leader}/{peer}/alarms/qber_rise"
    assert [event.type.name for event in events if event.name == alarm or event.type.name.startswith("QKD_")] == [
        "LINK_ALARM_RAISED",
        "QKD_FELL_BACK",
        "LINK_ALARM_CLEARED",
        "QKD_RESUMED",
    ]
    activated = [event.name for event in events if event.type is EventType.ROOT_ACTIVATED]
    assert activated == ["rootEpochs/2", f"rootEpochs/{resumed.epoch}"]
    assert {(record.method, record.resource) for record in await list_mutations(sim)} >= {
        ("report_link_alarm", f"{alarm}/major"),
        ("report_link_alarm", f"{alarm}/cleared"),
        ("qkd_fell_back", activated[0]),
        ("qkd_resumed", activated[1]),
    }
    assert all(verdict.intact for verdict in await client.verify_audit())


@simulated(sites=Sites.parse("a:1 b:2 w:3!", "a-b"), qkd=QkdPlan(extensions=True))
async def test_the_stock_from_an_outage_of_both_nodes_seeds_a_root(sim):
    ends = "node-1", "node-2"
    await asyncio.sleep(NOTICE_S)
    with killed(sim, *ends):
        await asyncio.sleep(30)
        stored = count_keys(sim.qkd, *ends)
        await drain(sim.qkd, *ends)
        assert await sim.wait_until(lambda: count_keys(sim.qkd, *ends) == stored)
        await asyncio.sleep(30)
    await asyncio.sleep(NOTICE_S)
    await sim.retry(lambda: sim.operator.transfer_leadership(ends[0]))
    await sim.operator.rotate_root()
    await wait_for_root(sim, 2)
    root = await read_root(sim)
    assert (root.grade, root.qber) == (Grade.QKD_PQC, pytest.approx(0.02, abs=0.005))
    discarded = (await read_link(sim, *ends)).discarded_key_count
    assert discarded == 0
