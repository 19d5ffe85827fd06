"""The root on the networks that people own: one link, a witness, a chain, a ring."""

import asyncio
from dataclasses import replace

import pytest
from msgspec.structs import replace as change_section

from qkms_chaos.simulation.cluster.qkd.network import QkdPlan
from qkms_chaos.simulation.cluster.qkd.site import DEAD
from qkms_chaos.simulation.cluster.sites import Sites
from qkms_client.errors import MemberNotReady, RelaysRefused
from qkms_client.types import EpochState, Grade, RootPolicy, Site, SiteLink
from qkms_node.service.root_epochs.voter import Voter
from qkms_node.service.sites.attachment import Attachment
from qkms_qkd.errors import LinkError
from simulations.directed import simulated, wait_for_root
from simulations.directed_qkd import change_root, count_keys, read_root, read_seeding

pytestmark = [pytest.mark.node, pytest.mark.slow]

ONE_LINK = {"text": "a:1,2 b:3", "links": "a-b"}
WITNESS = {"text": "a:1 b:2 w:3!", "links": "a-b"}
CHAIN = {"text": "a:1 b:2 c:3", "links": "a-b b-c"}
RING = {"text": "a:1 b:2 c:3 d:4", "links": "a-b b-c c-d d-a"}


def parse(shape, **options):
    return Sites.parse(shape["text"], links=shape["links"], **options)


async def lead(sim, node):
    await sim.operator.transfer_leadership(node)
    assert await sim.wait_until(lambda: sim.leader and sim.leader.name == node)


async def rotate(sim):
    """Returns the next epoch, once every member but the witnesses holds it."""
    epoch = sim.truth.active_epoch + 1
    await sim.operator.rotate_root()
    await wait_for_root(sim, epoch)
    root = await read_root(sim)
    assert root.epoch == epoch, "no attempt was aborted"
    return root


def list_crossings(root):
    return sorted(f"{hop.sender_site}>{hop.receiver_site}" for hop in root.path if hop.qkd_key_id)


async def change(sim, **fields):
    topology = await sim.operator.get_topology()
    await sim.operator.set_topology(replace(topology.declared, **fields), expected_revision=topology.revision)


@pytest.mark.parametrize(
    "plan",
    [
        *({"sites": parse(shape)} for shape in (ONE_LINK, WITNESS, RING)),
        *({"sites": parse(shape, declared="none")} for shape in (ONE_LINK, CHAIN)),
        {"sites": parse(CHAIN, kme_per_link=True)},
        {"sites": parse(ONE_LINK, declared="none"), "qkd": QkdPlan(protocol="skip")},
    ],
)
@simulated(round_trip_ms=20)
async def test_the_root_rotates_under_every_leader_and_no_alarm_stays(sim, plan):
    await sim.operator.create_key("orders", required_grade=Grade.QKD_PQC)
    sealed = (await sim.operator.encrypt("orders", b"x")).ciphertext
    for host in sim.holders:
        await lead(sim, host.name)
        root = await rotate(sim)
        assert (root.grade, root.seeded_by) == (Grade.QKD_PQC, host.name)
        assert all(bool(hop.qkd_key_id) == (hop.sender_site != hop.receiver_site) for hop in root.path)
    assert (await sim.operator.decrypt("orders", sealed)).plaintext == b"x"
    for host in sim.members:
        assert await sim.operator.list_link_alarms(host.name) == []
        assert not (await sim.operator.status(host.name)).warnings


@simulated(sites=parse(ONE_LINK))
async def test_no_qkd_key_is_spent_on_the_site_of_a_seeder_that_confirms_last(sim, monkeypatch):
    confirm = Voter._confirm

    async def confirm_late(self, root):
        if self._node_id == root.leader_id:
            await asyncio.sleep(1)
        await confirm(self, root)

    await lead(sim, "node-1")
    monkeypatch.setattr(Voter, "_confirm", confirm_late)
    assert list_crossings(await rotate(sim)) == ["a>b"]


@simulated(sites=parse(RING))
async def test_a_ring_with_a_cut_fibre_rotates_the_long_way_round(sim):
    await lead(sim, "node-1")
    async with sim.qkd.cut("a", "b", drained=True):
        await asyncio.sleep(10)
        assert list_crossings(await rotate(sim)) == ["a>d", "c>b", "d>c"]


@simulated(sites=parse(CHAIN))
async def test_a_rotation_waits_for_a_distant_fibre_and_says_so(sim):
    await lead(sim, "node-1")
    async with sim.qkd.cut("b", "c", drained=True):
        await asyncio.sleep(10)
        await sim.operator.rotate_root()
        await asyncio.sleep(15)
        assert list(sim.truth.roots) == [1], "no epoch and no key is spent"
        assert "node-3: at node-2, KME kme-b" in await read_seeding(sim, "node-1")
    await wait_for_root(sim, 2)


@simulated(sites=parse(CHAIN))
async def test_an_epoch_that_gets_stuck_half_way_is_not_activated(sim):
    await lead(sim, "node-1")
    links = sim.hosts["node-2"].node.base.links
    draw = links.draw
    links.draw = fail_to_draw
    await sim.operator.rotate_root()
    await asyncio.sleep(8)
    assert sim.truth.roots[2].state == EpochState.STAGED
    assert "no key today" in await read_seeding(sim, "node-1"), "the leader says why, before it gives up"
    assert await sim.wait_until(lambda: sim.truth.roots[2].state == EpochState.ABORTED)
    assert "no holder passed it on to node-3" in sim.truth.roots[2].reason
    assert "no key today" in sim.truth.roots[2].reason
    links.draw = draw
    await wait_for_root(sim, 3)


async def fail_to_draw(*_, **__):
    raise LinkError("kme", "KME_BAD_ANSWER", "no key today")


@simulated(sites=Sites.parse("a:1 b:2,3 c:4", links="a-b b-c"))
async def test_another_holder_takes_over_from_one_that_fails(sim):
    await lead(sim, "node-1")
    sim.hosts["node-2"].node.base.links.draw = fail_to_draw
    await rotate(sim)
    # Both hold the root now, so it is the turn of node-2.
    sim.hosts["node-4"].replace_disk({})
    await asyncio.sleep(1)
    await wait_for_root(sim, 2)
    assert [hop.sender for hop in (await read_root(sim)).path if hop.receiver == "node-4"] == ["node-3"]


@simulated(sites=Sites.parse("a:1 b:2,3 c:4", links="a-b b-c"))
async def test_the_root_passes_a_sealed_node_and_reaches_it_afterwards(sim):
    await lead(sim, "node-1")
    await sim.operator.seal("node-2")
    await sim.operator.rotate_root()
    assert await sim.wait_until(lambda: sim.truth.active_epoch == 2, 10)
    assert sim.truth.roots[2].confirmed == ("node-1", "node-3", "node-4")
    await sim.unseal("node-2")
    await wait_for_root(sim, 2)


@simulated(sites=parse(RING, kme_per_link=True))
async def test_a_node_whose_kme_dies_gets_the_root_over_its_other_link(sim):
    await lead(sim, "node-1")
    async with sim.qkd.hold(DEAD, "b", towards="a"):
        await sim.operator.rotate_root()  # before any node has noticed
        await wait_for_root(sim, 2)
        assert "c>b" in list_crossings(await read_root(sim))


@simulated(sites=parse(ONE_LINK))
async def test_a_node_that_lost_its_disk_gets_the_root_within_its_site_while_the_fibre_is_cut(sim):
    await lead(sim, "node-3")
    async with sim.qkd.cut("a", "b", drained=True):
        await asyncio.sleep(10)
        sim.hosts["node-2"].replace_disk({})
        await asyncio.sleep(2)
        await wait_for_root(sim)
    assert ("node-1", "node-2", "") in {(h.sender, h.receiver, h.qkd_key_id) for h in (await read_root(sim)).path}


@simulated(sites=parse(ONE_LINK), policy="prefer_qkd")
async def test_no_epoch_is_seeded_while_only_one_site_could_hold_it(sim):
    await lead(sim, "node-1")
    async with sim.lose_site("b"):
        await asyncio.sleep(5)
        await sim.operator.rotate_root()
        await asyncio.sleep(20)
        assert list(sim.truth.roots) == [1]
        assert "second site" in await read_seeding(sim, "node-1")
    await wait_for_root(sim, 2)


@simulated(sites=Sites.parse("a:1,2 m:+3", links="a-m", declared="none", relaying=True))
async def test_two_nodes_at_one_kme_have_no_qkd_root(sim):
    assert (await read_root(sim)).grade is Grade.PQC
    assert [site.node_ids for site in (await sim.operator.get_topology()).sites] == [("node-1", "node-2")]
    assert "second site" in (await sim.operator.status("node-1")).warnings[0]


@simulated(sites=parse(ONE_LINK), policy="prefer_qkd", policies={"node-3": "require_qkd"})
async def test_the_strictest_policy_holds_under_every_leader_until_the_operator_sets_one(sim):
    await lead(sim, "node-1")
    assert "follows require_qkd, which is set on node-3" in (await sim.operator.status("node-1")).warnings[0]
    async with sim.qkd.cut("a", "b", drained=True):
        await asyncio.sleep(10)
        await sim.operator.rotate_root()
        await asyncio.sleep(20)
        assert sim.truth.active_epoch == 1
        await change(sim, root_policy=RootPolicy.PREFER_QKD)
        await wait_for_root(sim, 2)
        assert (await read_root(sim)).grade is Grade.PQC
    await wait_for_root(sim, 3)


async def join(sim, node, **place):
    await sim.operator.add_member(node, raft_address=f"{node}:9101", rpc_address=f"{node}:9201", **place)
    sim.install(node, sim.truth.members, joining=True)


@simulated(sites=Sites.parse("a:1,+3 b:2", links="a-b", declared="none"))
async def test_a_joiner_at_the_leaders_kme_gets_the_root_without_any_declaration(sim):
    await lead(sim, "node-1")
    await join(sim, "node-3")
    await wait_for_root(sim)
    await sim.operator.promote_member("node-3")
    assert ("node-1", "node-3") in [site.node_ids for site in (await sim.operator.get_topology()).sites]


@simulated(sites=Sites.parse("a:1 b:2 c:+3", links="a-b b-c"))
async def test_a_site_and_its_link_are_added_and_removed_in_a_running_cluster(sim):
    before = (await sim.operator.get_topology()).declared
    await join(sim, "node-3", site="c")
    await asyncio.sleep(10)
    with pytest.raises(MemberNotReady, match="does not hold root epoch 1"):
        await sim.operator.promote_member("node-3")
    await change(sim, links=(*before.links, SiteLink(("b", "c"), ("kme-b", "kme-c"))))
    await wait_for_root(sim)
    await sim.operator.promote_member("node-3")
    await lead(sim, "node-1")
    assert list_crossings(await rotate(sim)) == ["a>b", "b>c"]

    await sim.operator.remove_member("node-3")
    await change(sim, sites=before.sites, links=before.links)
    await wait_for_root(sim, 3)
    assert [link.peer_node_id for link in await sim.operator.list_links("node-2")] == ["node-1"]


def allow_relays(config):
    return change_section(config, qkd=change_section(config.qkd, allow_relays=True))


@simulated(sites=parse(ONE_LINK), configure=allow_relays)
async def test_declared_relays_count_like_reported_ones_and_are_shown_as_declared(sim):
    [link] = (await sim.operator.get_topology()).links
    await change(sim, links=(replace(link, relays=("exchange",)),))
    await asyncio.sleep(1)
    root = await rotate(sim)
    assert root.relays == ("exchange",)
    assert {(hop.relays, hop.declared_relays) for hop in root.path if hop.qkd_key_id} == {((), ("exchange",))}
    with pytest.raises(RelaysRefused):
        await sim.operator.create_key("direct", refuse_relays=True)


def rotate_often_at_node_3(config):
    period_ms = 20_000 if config.node.id == "node-3" else 0
    return change_section(config, root=change_section(config.root, rotation_period_ms=period_ms))


@simulated(sites=parse(ONE_LINK), configure=rotate_often_at_node_3)
async def test_the_shortest_period_of_the_voters_holds_under_another_leader(sim):
    await lead(sim, "node-1")
    await wait_for_root(sim, 2)
    assert (await read_root(sim)).seeded_by == "node-1"


@simulated(sites=Sites.parse("a:1,2 b:3,+4", links="a-b", declared="none"))
async def test_a_node_that_returns_at_another_kme_has_left_its_site(sim):
    await lead(sim, "node-1")
    moved = sim.hosts["node-2"]
    with moved.keep_down():
        await moved.stop()
        await sim.operator.rotate_root()
        assert await sim.wait_until(lambda: sim.truth.active_epoch == 2)
        moved.config = change_section(moved.config, qkd=sim.qkd.section("node-4"))
        record = Attachment.record

        async def record_late(attachment):
            if attachment.addresses != addresses:
                await asyncio.sleep(2)
            await record(attachment)

        # Its old site hears from it before the ledger does.
        addresses = sim.hosts["node-1"].node.base.reports.addresses
        sim.runtime.patch(Attachment, "record", record_late)
    await asyncio.sleep(15)
    assert ("node-1",) in [site.node_ids for site in (await sim.operator.get_topology()).sites]
    assert "node-1" not in {hop.sender for hop in sim.truth.roots[2].path if not hop.qkd_key_id}


@simulated(sites=parse(ONE_LINK))
async def test_a_root_that_passed_between_nodes_now_apart_causes_a_warning_until_it_is_replaced(sim):
    await lead(sim, "node-1")
    await rotate(sim)
    declared = (await sim.operator.get_topology()).declared
    await change(sim, sites=(Site("a", ("node-1",)), Site("b", ("node-3",)), Site("c", ("node-2",))))
    await asyncio.sleep(10)
    assert "without QKD from node-1 to node-2" in (await sim.operator.status("node-3")).warnings[0]
    await change(sim, sites=declared.sites)
    await wait_for_root(sim, 3)


@pytest.mark.parametrize("leader", ["node-1", "node-2"])
@simulated(
    sites=parse(CHAIN),
    policy="prefer_qkd",
    qkd=QkdPlan(protocol="skip", reports_qber=False),
    configure=change_root(on_exhaustion="wait"),
)
async def test_a_rotation_waits_for_a_distant_store_that_reports_no_count(sim, leader):
    await lead(sim, leader)
    async with sim.qkd.cut("b", "c", drained=True):
        await asyncio.sleep(3)
        while count_keys(sim.qkd, "node-2", "node-3"):
            await sim.hosts["node-2"].node.base.links.draw("node-3")
        await sim.operator.rotate_root()
        await asyncio.sleep(60)
        assert sim.truth.active_epoch == 1
        assert len(sim.truth.roots) <= 2, "one attempt shows it"
        assert "STORE_EXHAUSTED" in await read_seeding(sim, leader)
    await wait_for_root(sim, 2)
    assert {root.grade for root in sim.truth.roots.values()} == {Grade.QKD_PQC}


@simulated(sites=parse(WITNESS), seal="peers")
async def test_a_witness_that_is_sealed_has_lost_no_root(sim):
    await sim.operator.seal("node-3")
    await sim.unseal("node-3")
    await asyncio.sleep(2)
    assert sim.truth.roots[1].rejected == {}
    assert await read_seeding(sim, "node-3") == ""
