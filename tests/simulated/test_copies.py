"""A copy of a member never harms its cluster, and a real failover still works, also twice."""

import asyncio
import random
import re
from contextlib import ExitStack
from datetime import UTC, datetime
from functools import partial

import pytest
from msgspec.structs import replace

from qkms.branches import Branch
from qkms_chaos.simulation.cluster.configuration import OPERATOR
from qkms_chaos.simulation.cluster.episodes.budget import FaultBudget
from qkms_chaos.simulation.cluster.episodes.context import EpisodeContext, RunContext
from qkms_chaos.simulation.cluster.episodes.copies import WAYS, fail_over, run_copy, type_command
from qkms_chaos.simulation.cluster.episodes.operators import keep_unsealed
from qkms_chaos.simulation.cluster.sites import Sites
from qkms_client.backups.inventory import take_inventory
from qkms_client.verdict.credentials import Caller
from qkms_client.verdict.judge import judge
from qkms_node.api.pipeline import Pipeline
from qkms_node.config.backup import BackupSection
from qkms_node.ledger.store.snapshot import read_members, read_witnesses, snapshot
from qkms_node.service.backups.continuous import PROMISE_S
from qkms_node.service.backups.schedule import TIDY_S
from qkms_node.service.disasters import failover
from qkms_node.service.disasters.old_quorum import find_address_owner
from simulations.directed import simulated

pytestmark = [pytest.mark.node, pytest.mark.slow]

WITNESS = Sites.parse("a:1 b:2 w:3!", "a-b")
PLANS = [pytest.param({"policy": "pqc_only"}, id="plain"), pytest.param({"sites": WITNESS}, id="witness")]


def begin_episode(sim, host):
    return EpisodeContext(RunContext(sim, None, FaultBudget(sim)), host, 0, random.Random(0))


def list_stopped(sim):
    return {name for name, host in sim.hosts.items() if host.node and host.node.base.supersession.claim}


async def summarize(sim, *names):
    """Returns the verdict of an operator who reaches only these nodes."""
    responses = {name: await sim.operator.status(name) for name in names}
    return judge(responses, datetime.now(UTC), Caller()).summary


async def is_warned(sim, name):
    return any(each.code == "backup-forked" for each in (await sim.operator.status(name)).findings)


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("plan", PLANS)
@simulated()
async def test_a_copy_of_the_leader_does_no_harm(sim, way, plan):
    host = sim.leader
    await run_copy(begin_episode(sim, host), way)
    assert sim.runtime.reached["a copy runs beside the cluster"]
    assert bool(sim.runtime.reached["a stale survivor is refused"]) == (way == "stale survivor")
    await asyncio.sleep(TIDY_S)  # a node reads a file only when it lists it for the second time
    assert await is_warned(sim, host.name) == (way == "clone")


@simulated(sites=WITNESS, seal="typed passphrase")
async def test_a_rehearsal_serves_without_a_kme_once_it_is_unsealed(sim):
    episode = begin_episode(sim, sim.leader)
    unsealing = asyncio.create_task(keep_unsealed(episode.run))
    await run_copy(episode, "rehearsal")
    unsealing.cancel()
    assert sim.runtime.reached["a copy runs beside the cluster"]


@pytest.mark.parametrize("way", ["continue-alone", "clone", "stale survivor"])
def test_the_invariant_notices_a_missing_guard(monkeypatch, way):
    monkeypatch.setattr(failover, "find_live_quorum", lambda *_: asyncio.sleep(0, ""))
    monkeypatch.setattr(failover, "find_newer_changes", lambda *_: None)
    monkeypatch.setattr(Branch, "has", lambda *_: True)

    @simulated(policy="pqc_only")
    async def run(sim):
        sim.transport.observers.clear()  # other invariants would notice it first
        await run_copy(begin_episode(sim, sim.leader), way)

    with pytest.raises(pytest.fail.Exception, match="copies-do-no-harm"):
        run()


@pytest.mark.parametrize("was_refused_at_start", [False, True])
@simulated(policy="pqc_only")
async def test_a_takeover_replaces_a_working_cluster(sim, was_refused_at_start):
    host = sim.hosts["node-3"]
    with host.keep_down():
        await host.stop()
        if was_refused_at_start:
            with sim.isolate(host.name):
                await type_command(sim, host, fail_over)
        with pytest.raises(failover.QuorumAlive, match="according to node-1, node-2"):
            await type_command(sim, host, failover.confirm_failover if was_refused_at_start else fail_over)
        sim.truth.lose_entries()
        sim.truth.given_up.update(["node-1", "node-2"])
        await type_command(sim, host, partial(fail_over, takes_over=True))
        await type_command(sim, host, failover.confirm_failover)
    assert await sim.wait_until(lambda: list_stopped(sim) == {"node-1", "node-2"}, 10)
    await sim.operator.create_key("afterwards")


@pytest.mark.parametrize("is_older_witness", [False, True])
@simulated(sites=WITNESS)
async def test_a_site_that_is_cut_off_hears_from_the_witness_that_the_other_writes(
    sim, monkeypatch, is_older_witness
):
    if is_older_witness:
        monkeypatch.setattr(Pipeline, "_is_served_at_witness", lambda _, call: call.operation.at_witness)
    evidence = "the witness node-3 still runs" if is_older_witness else "a quorum, according to node-3"
    leader = sim.leader
    [host] = set(sim.holders) - {leader}
    with host.node.base.store.view() as state:
        rows = list(snapshot(state))
        own = state.members[host.name]

    async def restore_at_its_address(config):
        assert evidence in await find_address_owner(config, read_members(rows), [own], read_witnesses(rows))

    with sim.block([(leader.name, host.name), (host.name, leader.name)]):
        await asyncio.sleep(8)
        assert re.search("site [ab] still writes", await summarize(sim, host.name, "node-3"))
        with host.keep_down():
            await host.stop()
            with pytest.raises(failover.QuorumAlive, match=evidence):
                await type_command(sim, host, fail_over)
            await type_command(sim, host, restore_at_its_address)
        await sim.connect(OPERATOR, [leader.name]).create_key("afterwards")


@simulated(sites=WITNESS)
async def test_a_witness_without_a_quorum_does_not_prevent_a_failover(sim):
    leader = sim.leader
    [host] = set(sim.holders) - {leader}
    with leader.keep_down(), host.keep_down():
        with sim.block([("node-3", host.name), (host.name, "node-3")]):
            leader.lose_power()
            for _ in range(7):
                await asyncio.sleep(1)
                assert "still writes" not in await summarize(sim, host.name, "node-3")
            host.lose_power()
        await type_command(sim, host, fail_over)
        await type_command(sim, host, failover.confirm_failover)


@simulated(policy="pqc_only", nodes=5)
async def test_a_minority_that_has_just_lost_its_leader_does_not_prevent_a_failover(sim):
    survivor, remaining = [host for host in sim.members if host is not sim.leader][:2]
    with ExitStack() as down:
        for host in set(sim.members) - {remaining}:
            down.enter_context(host.keep_down())
            host.lose_power()
        await type_command(sim, survivor, fail_over)
        await type_command(sim, survivor, failover.confirm_failover)


@simulated(policy="pqc_only", spares=1)
async def test_a_cluster_fails_over_twice_and_both_old_sides_stop(sim):
    client = sim.connect(OPERATOR, pin_endpoints=False)
    await client.create_key("payments")
    ciphertexts = [await client.encrypt("payments", b"secret")]

    async def give_up(lost, survivor, down):
        await asyncio.sleep(3)
        for name in lost:
            down.enter_context(sim.hosts[name].keep_down())
            sim.hosts[name].lose_power()
        sim.truth.lose_entries()
        sim.truth.given_up.update(lost)
        with survivor.keep_down():
            survivor.kill()
            await type_command(sim, survivor, fail_over)
            await type_command(sim, survivor, failover.confirm_failover)
        await sim.retry(lambda: client.rotate_key("payments"))
        ciphertexts.append(await client.encrypt("payments", b"secret"))

    with ExitStack() as first_site:
        await give_up(["node-1", "node-2"], sim.hosts["node-3"], first_site)
        await sim.operator.add_member("node-4", "node-4:9101", "node-4:9201")
        sim.install("node-4", ["node-3", "node-4"], joining=True)
        assert await sim.wait_until(lambda: all(map(sim.hosts["node-4"].holds, sim.truth.roots_in_use)))
        with ExitStack() as second_site:
            await give_up(["node-3"], sim.hosts["node-4"], second_site)
    # The first site has never known node-4, and hears of it from node-3.
    assert await sim.wait_until(lambda: list_stopped(sim) == {"node-1", "node-2", "node-3"}, 10)
    assert len({each.version for each in ciphertexts}) == 3
    for each in ciphertexts:
        assert (await client.decrypt("payments", each)).plaintext == b"secret"


def test_restarts_elections_and_a_lagging_node_are_no_fork(tmp_path):
    @simulated(policy="pqc_only", configure=lambda config: replace(config, backup=BackupSection(dir=tmp_path)))
    async def run(sim):
        await sim.operator.init_recovery(3, 2)
        await asyncio.sleep(5)
        with sim.isolate("node-3"):  # it still sees the folder, with marks and changes that its ledger lacks
            for number in range(4):
                await sim.retry(partial(sim.operator.create_key, f"key-{number}"))
                sim.leader.lose_power()
                await asyncio.sleep(7)
        sim.hosts["node-3"].replace_disk()
        await asyncio.sleep(25)
        assert not [event for event in sim.runtime.timeline if event[2] == "backup.folder_forked"]
        [history] = take_inventory(tmp_path).histories
        assert history.reaches[0].key_count == 4

    run()


@simulated(nodes=7, policy="pqc_only")
async def test_the_last_of_seven_members_makes_a_due_backup_within_the_promised_time(sim, tmp_path):
    host = sim.hosts["node-7"]
    host.config = replace(host.config, backup=BackupSection(dir=tmp_path))
    await host.stop()
    await sim.retry(partial(sim.operator.init_recovery, 3, 2))
    assert await sim.wait_until(lambda: any(tmp_path.glob("*.backup")))
    await asyncio.sleep(PROMISE_S)
    before = set(tmp_path.glob("*.backup"))
    await sim.operator.rotate_root()
    assert await sim.wait_until(lambda: set(tmp_path.glob("*.backup")) - before, PROMISE_S)
