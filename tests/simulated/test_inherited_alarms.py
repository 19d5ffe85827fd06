"""A node without its data forgets no eavesdropper, and a replacement lowers no grade without a warning."""

import asyncio
import time

import pytest

from qkd_rigs.learnt_links import learnt_links as learnt_links
from qkms_chaos.simulation.cluster.configuration import get_member
from qkms_chaos.simulation.cluster.qkd.defects import NO_QBER
from qkms_chaos.simulation.cluster.qkd.network import HEARTBEAT_S
from qkms_chaos.simulation.cluster.sites import Sites
from qkms_client import ReplacementAction as Action
from qkms_client.types import LinkAlarmKind
from simulations.directed import simulated, wait_for_root
from simulations.directed_qkd import read_link

pytestmark = [pytest.mark.node, pytest.mark.slow]

SITES = Sites.parse("a:1,2 b:3", "a-b")
NOTICE_S = HEARTBEAT_S + 4


async def rebuild(sim):
    sim.hosts["node-3"].replace_disk()


async def replace_under_its_id(sim):
    host = sim.hosts["node-3"]
    member = get_member("node-3")
    with host.keep_down():
        host.kill()
        await sim.retry(lambda: sim.operator.remove_member("node-3"))
        await asyncio.sleep(2)
        host.config = None
        host.replace_disk()
    await sim.operator.add_member("node-3", member.raft_address, member.rpc_address, site="b", replaces="node-3")
    sim.install("node-3", sim.truth.members, joining=True)


def has_root(sim):
    return sim.hosts["node-3"].holds(sim.truth.roots[sim.truth.active_epoch])


@pytest.mark.parametrize(
    ("renew", "blind_site"), [(rebuild, "a"), (replace_under_its_id, "a"), (replace_under_its_id, "b")]
)
@simulated(sites=SITES)
async def test_an_alarm_outlives_the_node_and_clears_when_the_eavesdropper_leaves(sim, renew, blind_site):
    async with sim.qkd.hold(NO_QBER, blind_site):
        await asyncio.sleep(NOTICE_S)
        async with sim.qkd.disturb("a", "b", intercept_resend=0.1):
            await asyncio.sleep(NOTICE_S)
            await renew(sim)
            await asyncio.sleep(40)
            link = await read_link(sim, *(("node-3", "node-1") if blind_site == "a" else ("node-1", "node-3")))
            assert [alarm.kind for alarm in link.alarms] == [LinkAlarmKind.QBER_RISE]
            assert link.qber_baseline == pytest.approx(0.02)
            assert not has_root(sim)
        await wait_for_root(sim)


@simulated(sites=SITES)
async def test_the_keys_from_before_a_cleared_alarm_stay_suspect(sim):
    sound_s = time.time()
    async with sim.qkd.hold(NO_QBER, "a"):
        await asyncio.sleep(NOTICE_S)
        async with sim.qkd.disturb("a", "b", intercept_resend=0.1):
            await asyncio.sleep(NOTICE_S)
            distilled_s = (await sim.operator.list_link_samples("node-3", "node-1"))[-1].time.timestamp()
        await asyncio.sleep(2 * NOTICE_S)
        await rebuild(sim)
        await asyncio.sleep(5)
        await wait_for_root(sim)
        assert not (await read_link(sim, "node-3", "node-1")).alarms
        view = sim.hosts["node-3"].node.base.links.view("node-1")
        assert view.is_suspect(distilled_s, distilled_s)
        assert not view.is_suspect(0.0, sound_s), "the far end keeps offering the stock from before the alarm"


@pytest.mark.parametrize("plan", [{"policy": "prefer_qkd"}, {"policy": "require_qkd"}])
@simulated(sites=SITES)
async def test_replacing_the_only_node_of_a_site_warns_if_the_next_root_lacks_qkd(sim, plan):
    with sim.hosts["node-3"].keep_down():
        sim.hosts["node-3"].kill()
        await asyncio.sleep(10)
        step = await sim.operator.plan_replacement("node-3", "node-3")
        assert step.action is Action.REMOVE
        await replace_under_its_id(sim)
    await asyncio.sleep(10)
    has_pqc_root = any(root.grade.name == "PQC" for root in sim.truth.roots.values())
    assert any("grade PQC" in text for text in step.warnings) == has_pqc_root == (plan["policy"] == "prefer_qkd")
