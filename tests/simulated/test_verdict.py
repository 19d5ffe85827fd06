"""The verdict of `qkms status` agrees with what a cluster does, and with the failures that it survives."""

import asyncio
from contextlib import ExitStack, suppress
from datetime import UTC, datetime
from itertools import combinations
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from qkms.findings import Severity
from qkms_chaos.simulation.cluster import run
from qkms_chaos.simulation.cluster.configuration import OPERATOR
from qkms_chaos.simulation.cluster.sites import Sites
from qkms_client.errors import QkmsError
from qkms_client.verdict.credentials import Caller
from qkms_client.verdict.findings import WARNINGS
from qkms_client.verdict.judge import Level, judge
from qkms_node.audit.chain_files import ChainFiles
from qkms_node.ledger.keys.transitions import DECRYPTS
from qkms_node.service.root_store.roots import FILE_NAME
from simulations.directed import list_followers, simulated, wait_for_root
from simulations.joining import add_learner, remove

pytestmark = [pytest.mark.node, pytest.mark.slow]


async def ask(sim, nodes=()):
    responses = await sim.connect(OPERATOR, nodes).status_of_all()
    return judge(responses, datetime.now(UTC), Caller(), ignore=("no-backup", "no-recovery-key"))


def names(verdict):
    return [finding.name for finding in verdict.findings]


async def succeeds(sim, call):
    with suppress(QkmsError):
        await sim.retry(call, 3)
        return True
    return False


async def survives(sim, nodes):
    """Switches nodes off, and checks the verdict of that time too."""
    client = sim.connect(OPERATOR, timeout_s=8)
    with ExitStack() as stack:
        for node in nodes:
            stack.enter_context(sim.hosts[node].keep_down())
            sim.hosts[node].lose_power()
        await asyncio.sleep(4)
        verdict = await ask(sim)
        works = await succeeds(sim, lambda: client.rotate_key("data"))
        assert bool(verdict.writes and verdict.keys) == works
    await asyncio.sleep(6)
    return works


async def assert_tolerates(sim, groups, number):
    for lost in combinations(groups, number) if number else ():
        assert await survives(sim, [node for group in lost for node in group]), lost
    for lost in combinations(groups, number + 1):
        if not await survives(sim, [node for group in lost for node in group]):
            return
    pytest.fail(f"the cluster takes more than {number} failures")


@pytest.mark.parametrize(
    ("plan", "sealed", "expected"),
    [
        ({"sites": Sites.parse("a:1,2 b:3", "a-b")}, (), (1, 0)),
        ({"sites": Sites.parse("a:1 b:2 w:3!", "a-b")}, (), (1, 1)),
        ({"sites": Sites.parse("a:1 b:2 w:3!", "a-b")}, ("node-1",), (0, 0)),
        ({"sites": Sites.parse("a:1,2 b:3,4 w:5!", "a-b")}, ("node-3", "node-4"), (1, 0)),
    ],
    ids=["two sites", "witness", "witness, one sealed", "a site sealed"],
)
@simulated()
async def test_the_cluster_takes_exactly_the_failures_of_the_verdict(sim, plan, sealed, expected):
    await sim.operator.create_key("data")
    for node in sealed:
        await sim.operator.seal(node)
    await asyncio.sleep(3)
    verdict = await ask(sim)
    assert (verdict.node_failures, verdict.site_failures) == expected
    assert names(verdict) == ["node-sealed"] * len(sealed)
    site_of = plan["sites"].site_of
    sites = [[node for node in site_of if site_of[node] == site] for site in dict.fromkeys(site_of.values())]
    await assert_tolerates(sim, [[node] for node in site_of], verdict.node_failures)
    await assert_tolerates(sim, sites, verdict.site_failures)


@simulated(policy="pqc_only")
async def test_nodes_in_unknown_places_promise_nothing_about_sites(sim):
    await sim.operator.create_key("data")
    await asyncio.sleep(3)
    verdict = await ask(sim)
    assert verdict.summary == "keys are served and writes work; the cluster can take 1 node failure"
    assert verdict.site_failures is None


@simulated(sites=Sites.parse("a:1 b:2 c:3", "a-b b-c a-c"))
async def test_keys_are_served_without_a_quorum_as_long_as_the_verdict_says(sim):
    await sim.operator.create_key("data")
    await asyncio.sleep(1)
    cut_off = list_followers(sim)[0]
    client = sim.connect(OPERATOR, [cut_off], timeout_s=2)
    with sim.isolate(cut_off):
        await asyncio.sleep(7)
        whole = await ask(sim)
        alone = await ask(sim, [cut_off])
        assert (whole.writes, whole.node_failures) == (True, 0)
        assert names(whole) == ["site-not-served", "connection-broken", "connection-broken", "node-lagging"]
        assert "stops serving keys in" in whole.findings[0].message
        assert (alone.writes, alone.keys) == (False, True)
        await asyncio.sleep(alone.keys_left.total_seconds() - 1)
        await client.encrypt("data", b"x")
        await asyncio.sleep(2)
        assert not (await ask(sim, [cut_off])).keys
        with pytest.raises(QkmsError, match="too old"):
            await client.encrypt("data", b"x")


@simulated(policy="pqc_only", spares=1)
async def test_learners_and_removed_nodes_add_no_tolerance(sim):
    await add_learner(sim, "node-4")
    verdict = await ask(sim, ["node-1"])
    assert (len(verdict.members), verdict.node_failures, names(verdict)) == (4, 1, [])
    removed = next(node for node in list_followers(sim) if node != "node-4")
    await remove(sim, removed)
    await wait_for_root(sim, 2)
    await asyncio.sleep(6)
    verdict = await ask(sim, list(sim.hosts))
    assert (len(verdict.members), verdict.node_failures, names(verdict)) == (3, 0, ["not-a-member"])


@simulated(policy="pqc_only")
async def test_a_voter_with_a_new_disk_does_not_count(sim):
    leader = sim.leader
    emptied = sim.hosts[list_followers(sim)[0]]
    with leader.keep_down():
        emptied.replace_disk()
        leader.kill()
        await asyncio.sleep(8)
        verdict = await ask(sim)
    assert "may-not-vote" in names(verdict)
    assert verdict.findings[0].message.startswith("1 of 3 voters can vote")


@simulated(policy="pqc_only")
async def test_nodes_that_cannot_audit_serve_no_keys(sim):
    await sim.operator.create_key("data")
    client = sim.connect(OPERATOR, timeout_s=1)
    with patch.object(ChainFiles, "write", side_effect=OSError(28, "No space left on device")):
        await ask(sim)  # every node fails to record this call
        await asyncio.sleep(1)
        with pytest.raises(QkmsError, match="audit"):
            await client.encrypt("data", b"x")
        verdict = await ask(sim)
    assert (verdict.keys, names(verdict)) == (False, ["no-keys", "audit-failing"])


def lower_a_limit(config):
    return replace(config, limits=replace(config.limits, max_keys=5)) if config.node.id == "node-2" else config


@simulated(policy="pqc_only", configure=lower_a_limit)
async def test_a_differing_setting_is_named(sim):
    [finding] = (await ask(sim)).findings
    assert finding.message.startswith("limits.max_keys is 10000000 on node-1 and node-3, but 5 on node-2.")


WITNESS = Sites.parse("a:1 b:2 w:3!", "a-b")


@simulated(sites=WITNESS)
async def test_an_eavesdropper_and_dead_kmes_are_alarms(sim):
    await asyncio.sleep(20)
    assert (await ask(sim)).level is Level.OK
    async with sim.qkd.disturb("node-1", "node-2", intercept_resend=1.0):
        await asyncio.sleep(20)
        assert (await ask(sim)).headline.startswith(
            "ALARM: somebody may be listening on a QKD link. Even so, keys are served"
        )
    await asyncio.sleep(40)
    async with sim.qkd.hold(("unreachable", "node-1"), "a"), sim.qkd.hold(("unreachable", "node-2"), "b"):
        await asyncio.sleep(20)
        [finding] = (each for each in (await ask(sim)).findings if each.severity is Severity.ALARM)
        assert (finding.name, finding.subjects) == ("link-down", ("node-1", "node-2"))
    await asyncio.sleep(40)
    assert (await ask(sim)).level is Level.OK


@simulated(sites=WITNESS, root_period_ms=15_000)
async def test_a_root_that_cannot_rotate_becomes_overdue(sim):
    async with sim.qkd.hold(("silent", "node-2"), "b"):
        await asyncio.sleep(40)
        assert "root-overdue" not in names(await ask(sim))
        await asyncio.sleep(55)
        assert "root-overdue" in names(await ask(sim))
    await wait_for_root(sim, sim.truth.active_epoch + 1)
    assert "root-overdue" not in names(await ask(sim))


@simulated(sites=WITNESS, policy="prefer_qkd")
async def test_keys_are_not_served_while_the_only_holder_of_their_epoch_is_down(sim):
    await sim.operator.create_key("data")
    async with sim.qkd.hold(("silent", "node-2"), "b"):
        await sim.operator.rotate_root()
        await wait_for_root(sim, 2)
        with (host := sim.hosts["node-2"]).keep_down():
            host.kill()
            host.disk.go_back({name: data for name, data in host.disk.image().items() if FILE_NAME not in name})
        await asyncio.sleep(20)
        verdict = await ask(sim)
        assert (verdict.keys, verdict.node_failures, "node-without-root" in names(verdict)) == (True, 0, True)
        with sim.hosts["node-1"].keep_down():
            sim.hosts["node-1"].lose_power()
            await asyncio.sleep(8)
            assert not await succeeds(sim, lambda: sim.operator.encrypt("data", b"x", timeout=2))
            verdict = await ask(sim)
            assert (verdict.writes, verdict.keys, names(verdict)[0]) == (True, False, "epoch-without-holder")


@pytest.mark.parametrize("seed", [1, *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(2, 100))])
def test_a_lasting_ok_implies_that_every_key_is_served(monkeypatch, seed):
    """Among random faults. The status comes over the network; what is served, from the nodes' own state."""
    play = run._play_phases
    checked = []

    def serves_all(sim):
        versions = sim.truth.latest.versions.values()
        needed = {version.epoch for version in versions if version.state in DECRYPTS}
        nodes = [host.node for host in sim.holders if host.node and host.node.base.serving.serves_keys()]
        return needed <= {epoch for node in nodes for epoch in node.base.roots.open_epochs()}

    async def watch(sim):
        rounds = []
        while True:
            async with sim.connect(OPERATOR) as client:
                responses = await client.status_of_all(timeout=1)
            verdict = judge(responses, datetime.now(UTC), Caller(), ignore=WARNINGS)
            rounds = [*rounds[-2:], serves_all(sim)] if verdict.level is Level.OK else []
            if len(rounds) == 3:
                checked.append(any(rounds))
            await asyncio.sleep(0.5)

    async def watch_and_play(shared, episodes):
        watching = asyncio.create_task(watch(shared.cluster))
        await play(shared, episodes)
        await shared.cluster.wait_until(lambda: checked or watching.done())
        watching.cancel()

    monkeypatch.setattr(run, "_play_phases", watch_and_play)
    assert run.run(run.Task(seed)).breach is None
    assert set(checked) == {True}


@simulated(sites=Sites.parse("west:1 east:2 cloud:3!", "west-east"), max_staleness_ms=30_000)
async def test_a_cut_between_two_sites_that_both_reach_the_witness_is_named(sim):
    await sim.operator.create_key("data")
    [behind] = [host.name for host in sim.holders if host is not sim.leader]
    site = sim.plan.topology.site_of[behind]
    with sim.block([("node-1", "node-2"), ("node-2", "node-1")]):
        await asyncio.sleep(10)
        assert (
            f"site {site} has lost the quorum and stops serving keys in " in (await ask(sim)).findings[0].message
        )
        await asyncio.sleep(25)
        assert not await succeeds(sim, lambda: sim.connect(OPERATOR, [behind]).encrypt("data", b"", timeout=2))
        verdict = await ask(sim)
        assert f"keys are served and writes work, except in site {site};" in verdict.headline
        messages = {each.name: each.message for each in verdict.findings}
        assert "serves no keys" in messages["site-not-served"]
        assert messages["connection-broken"].startswith(
            "node-1 (west) and node-2 (east) both run, but have no Raft connection."
        )
    await asyncio.sleep(5)
    assert not {"site-not-served", "connection-broken"} & set(names(await ask(sim)))
