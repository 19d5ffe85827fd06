"""A new root never stops a site that serves keys."""

import asyncio
from dataclasses import replace

import pytest

from qkms_chaos.simulation.cluster.configuration import OPERATOR
from qkms_chaos.simulation.cluster.sites import Sites
from qkms_client.types import EpochState, Grade, SiteLink
from qkms_client.verdict.checks import check_members, collect_node_warnings
from qkms_client.verdict.credentials import Caller
from qkms_client.verdict.members import survey
from qkms_node.service.root_epochs.rewrapper import SETTLE_MS
from qkms_qkd.errors import LinkError
from simulations.directed import simulated, wait_for_root
from simulations.directed_qkd import read_root, read_seeding
from simulations.joining import remove

pytestmark = [pytest.mark.node, pytest.mark.slow]

CHAIN = Sites.parse("a:1 b:2 c:3", links="a-b b-c")
LEARNER = Sites.parse("a:1 b:2 c:+3", links="a-b b-c")
NOTICE_S = 8
"""Time in which the nodes notice a fault of a link."""
REWRAP_S = SETTLE_MS / 1000 + 5


async def prepare(sim):
    """Makes node-1 lead, and returns a ciphertext."""
    await sim.operator.transfer_leadership("node-1")
    assert await sim.wait_until(lambda: sim.leader and sim.leader.name == "node-1")
    await sim.operator.create_key("orders")
    return await sim.operator.encrypt("orders", b"x")


async def add_site_of_a_learner(sim):
    await sim.operator.add_member("node-3", "node-3:9101", "node-3:9201", site="c")
    topology = await sim.operator.get_topology()
    links = (*topology.declared.links, SiteLink(("b", "c"), ("kme-b", "kme-c")))
    await sim.operator.set_topology(replace(topology.declared, links=links), expected_revision=topology.revision)
    sim.install("node-3", sim.truth.members, joining=True)
    await wait_for_root(sim)


async def require_served(sim, encrypted):
    assert (await sim.connect(OPERATOR, ["node-3"]).decrypt("orders", encrypted, timeout=3)).plaintext == b"x"


async def list_findings(sim, name):
    found = survey(responses := await sim.operator.status_of_all())
    findings = (*collect_node_warnings(found), *check_members(found, responses, Caller()))
    return [finding.message for finding in findings if finding.name == name]


async def require_rewrapped(sim, encrypted):
    await wait_for_root(sim, 2)
    assert await sim.wait_until(lambda: sim.truth.latest.versions["orders", 1].epoch > 1, REWRAP_S)
    await require_served(sim, encrypted)
    assert not await list_findings(sim, "root-waiting")


@pytest.mark.parametrize("is_noticed", [True, False])
@simulated(sites=CHAIN)
async def test_a_rotation_waits_for_a_site_whose_kme_is_silent(sim, is_noticed):
    encrypted = await prepare(sim)
    async with sim.qkd.hold(("silent", "node-3"), "c"):
        await asyncio.sleep(NOTICE_S * is_noticed)
        await sim.operator.rotate_root()
        await asyncio.sleep(30)
        await require_served(sim, encrypted)
        assert sim.truth.active_epoch == 1
        assert len(sim.truth.roots) == (1 if is_noticed else 2), "no further epoch and key is spent"
        assert "site c would stop serving keys: at node-3, KME kme-c" in await read_seeding(sim, "node-1")
        (warning,) = await list_findings(sim, "root-waiting")
        assert "If the new root were activated now, site c would stop serving keys" in warning
    await require_rewrapped(sim, encrypted)


@simulated(sites=CHAIN)
async def test_the_warning_names_the_sites_that_a_leader_with_a_silent_kme_cannot_reach(sim):
    await prepare(sim)
    async with sim.qkd.hold(("silent", "node-1"), "a"):
        await asyncio.sleep(NOTICE_S)
        assert not await list_findings(sim, "root-waiting")
        await sim.operator.rotate_root()
        await asyncio.sleep(NOTICE_S)
        (warning,) = await list_findings(sim, "root-waiting")
        assert "waits for site b, site c. " in warning


@simulated(sites=CHAIN, policy="prefer_qkd")
async def test_prefer_qkd_falls_back_for_a_voter_whose_kme_is_silent(sim):
    await prepare(sim)
    async with sim.qkd.hold(("silent", "node-3"), "c"):
        await asyncio.sleep(NOTICE_S)
        await sim.operator.rotate_root()
        await wait_for_root(sim, 2)
        root = await read_root(sim)
        assert (root.grade, "site c" in root.fallback) == (Grade.PQC, True)


@simulated(sites=LEARNER, policy="prefer_qkd")
async def test_a_rotation_waits_for_a_learners_cut_fibre_and_does_not_fall_back(sim):
    await add_site_of_a_learner(sim)
    encrypted = await prepare(sim)
    async with sim.qkd.cut("b", "c", drained=True):
        await asyncio.sleep(NOTICE_S)
        await sim.operator.rotate_root()
        await asyncio.sleep(REWRAP_S)
        await require_served(sim, encrypted)
        assert list(sim.truth.roots) == [1]
        assert "site c would stop serving keys: at node-2, KME kme-b" in await read_seeding(sim, "node-1")
    await require_rewrapped(sim, encrypted)
    assert {root.grade for root in sim.truth.roots.values()} == {Grade.QKD_PQC}


@simulated(sites=LEARNER, policy="prefer_qkd")
async def test_an_epoch_that_a_learners_site_rejects_is_aborted_without_a_fallback(sim):
    await add_site_of_a_learner(sim)
    encrypted = await prepare(sim)

    async def fail_to_collect(*_):
        raise LinkError("kme-c", "KEY_NOT_FOUND", "no such key")

    links = sim.hosts["node-3"].node.base.links
    collect = links.collect
    links.collect = fail_to_collect
    await sim.operator.rotate_root()
    assert await sim.wait_until(lambda: 4 in sim.truth.roots)
    assert (sim.truth.active_epoch, sim.truth.roots[3].state) == (1, EpochState.ABORTED)
    assert "site c would stop serving keys" in sim.truth.roots[3].reason
    links.collect = collect
    await require_rewrapped(sim, encrypted)
    assert {root.grade for root in sim.truth.roots.values()} == {Grade.QKD_PQC}


@simulated(sites=Sites.parse("a:1,4 b:2 c:3", links="a-b b-c"))
async def test_a_removal_does_not_wait_for_the_site_but_rewrapping_does(sim):
    encrypted = await prepare(sim)
    async with sim.qkd.hold(("silent", "node-3"), "c"):
        await asyncio.sleep(NOTICE_S)
        await remove(sim, "node-4")
        assert await sim.wait_until(lambda: sim.truth.active_epoch == 2, 5)
        await asyncio.sleep(REWRAP_S)
        await require_served(sim, encrypted)
        assert "root epoch 2 has not reached site c" in await read_seeding(sim, "node-1")
        (warning,) = await list_findings(sim, "node-without-root")
        assert warning.startswith("node-3 lacks the active root, so new key versions fail there. It still serves")
    await require_rewrapped(sim, encrypted)


@simulated(sites=CHAIN)
async def test_sealing_a_site_ends_the_wait_for_it(sim):
    await prepare(sim)
    async with sim.qkd.hold(("silent", "node-3"), "c"):
        await asyncio.sleep(NOTICE_S)
        await sim.operator.rotate_root()
        await sim.operator.seal("node-3")
        assert await sim.wait_until(lambda: sim.truth.latest.versions["orders", 1].epoch > 1, 30)
