"""The nodes that a survivor has given up stop by themselves, keep their keys, and can be kept after all."""

import asyncio
import io
import random
from contextlib import ExitStack, closing

import pytest

from qkms_chaos.simulation.cluster.configuration import OPERATOR, PASSPHRASE
from qkms_chaos.simulation.cluster.episodes.context import EpisodeContext, RunContext
from qkms_chaos.simulation.cluster.episodes.old_majority import return_as_old_majority
from qkms_chaos.simulation.cluster.sites import Sites
from qkms_client import errors
from qkms_client.backups.backup_file import read_info
from qkms_node.consensus.model.messages import Claim
from qkms_node.service.backups import capture as backup
from qkms_node.service.disasters import losses
from qkms_node.service.disasters.supersession import Supersession
from qkms_node.service.disasters.supersession_files import Mark, load_mark, save_mark
from qkms_node.service.root_epochs.voter import Voter
from qkms_node.service.root_store.roots import FILE_NAME
from simulations.directed import simulated

pytestmark = [pytest.mark.node, pytest.mark.slow]

OLD = ("node-1", "node-2")
LATER = Claim(2**52, 1, False, "node-3")


async def run_on(sim, name, function):
    async def run():
        return function(sim.hosts[name].config)

    process = sim.runtime.start_process(name)
    result = await process.spawn(run())
    process.kill()
    return result


def continue_alone(config):
    with closing(losses.open_survivor(config)) as survivor:
        losses.continue_alone(config, survivor)


async def give_up(sim, down, old=OLD, survivor="node-3"):
    """The old side makes a last key and loses its power, until `down` is closed. Returns a ciphertext of it."""
    await sim.operator.create_key("shared")
    await asyncio.sleep(2)
    with sim.isolate(survivor), sim.hosts[survivor].keep_down():
        sim.hosts[survivor].lose_power()
        kms = sim.connect(OPERATOR, old)
        await sim.retry(lambda: kms.create_key("last"))
        encrypted = await kms.encrypt("last", b"secret")
        for name in old:
            down.enter_context(sim.hosts[name].keep_down())
            sim.hosts[name].lose_power()
        sim.truth.lose_entries()
        sim.truth.given_up.update(old)
        await run_on(sim, survivor, continue_alone)
    assert await sim.wait_until(lambda: sim.truth.latest.history and sim.leader is sim.hosts[survivor])
    return encrypted


def list_stopped(sim):
    return {name for name, host in sim.hosts.items() if host.node and host.node.base.supersession.claim}


async def list_findings(sim, node, code):
    status = await sim.connect(OPERATOR, [node]).status(node)
    return [each.message for each in status.findings if each.code == code]


@pytest.mark.parametrize(
    "plan",
    [
        {"policy": "pqc_only"},
        {"sites": Sites.parse("west:1,2 east:3", "west-east")},
        {"sites": Sites.parse("west:1 cloud:2! east:3", "west-east")},
    ],
)
@simulated()
async def test_the_old_side_stops_for_good_and_the_survivor_names_it(sim, plan):
    with ExitStack() as down:
        await give_up(sim, down)
    assert await sim.wait_until(lambda: list_stopped(sim) == set(OLD), 2)
    await asyncio.sleep(1)
    assert [text[:6] for text in await list_findings(sim, "node-3", "second-cluster")] == list(OLD)
    with sim.isolate("node-3"):
        for name in OLD:
            sim.hosts[name].lose_power()
        await asyncio.sleep(10)
        assert [host.name for host in sim.hosts.values() if host.leads] == ["node-3"]
        assert "node-3 continued alone" in (await list_findings(sim, "node-1", "superseded"))[0]
        with pytest.raises(errors.QkmsError, match="serves no more"):
            await sim.connect(OPERATOR, OLD).encrypt("shared", b"", timeout=1)
    everywhere = sim.connect(OPERATOR)
    assert (await everywhere.encrypt("shared", b"")).header.node_id == "node-3"


@pytest.mark.parametrize(
    "plan", [{"sites": Sites.parse(sites, "west-east")} for sites in ("west:1,2 east:3", "west:1 east:2,3")]
)
@simulated()
async def test_the_old_side_stops_even_if_the_survivor_never_confirmed_its_root(sim, plan, monkeypatch):
    survivor = sim.hosts["node-3"]
    monkeypatch.setattr(Voter, "_confirm", lambda *_: asyncio.sleep(0.1))
    with survivor.keep_down():
        survivor.kill()
        survivor.disk.go_back(
            {name: data for name, data in survivor.disk.image().items() if FILE_NAME not in name}
        )
    assert await sim.wait_until(lambda: survivor.node and survivor.node.base.roots.open_epochs())
    with sim.hosts["node-1"].node.base.store.view() as state:
        assert not any("node-3" in root.confirmed for root in state.roots.values())
    with ExitStack() as down:
        await give_up(sim, down)
    assert await sim.wait_until(lambda: list_stopped(sim) == set(OLD), 2)


@simulated(policy="pqc_only")
async def test_a_node_that_cannot_reach_the_survivor_hears_it_from_its_peer(sim):
    await give_up(sim, down := ExitStack())
    with sim.block([("node-2", "node-3"), ("node-3", "node-2")]):
        down.close()
        assert await sim.wait_until(lambda: list_stopped(sim) == set(OLD), 3)


@simulated(policy="pqc_only")
async def test_the_keys_of_the_old_side_are_saved_including_its_last(sim, monkeypatch):
    with ExitStack() as down:
        encrypted = await give_up(sim, down)
    await sim.wait_until(lambda: list_stopped(sim) == set(OLD))
    lagging = []
    for name in OLD:
        with sim.hosts[name].node.base.store.view() as state:
            lagging += [] if "last" in state.keys else [name]
    assert lagging, "a node must lack the news that its last entry was committed"

    async def save():
        file = io.BytesIO()
        kms = sim.connect(OPERATOR, lagging[:1])
        await kms.save_backup(
            file.write, passphrase=PASSPHRASE, argon2_memory_kib=8 * 1024, node=lagging[0], allow_superseded=True
        )
        return io.BytesIO(file.getvalue())

    with pytest.raises(errors.QkmsError, match="only from its own machine"):
        await save()
    monkeypatch.setattr(backup, "is_own_address", lambda _: True)
    kms = sim.connect(OPERATOR, ["node-3"])
    await kms.recover_versions(await save(), "node-3", ["last"], passphrase=PASSPHRASE)
    await kms.enable_key("last")
    await kms.enable_version("last", 1)
    assert (await kms.decrypt("last", encrypted)).plaintext == b"secret"


@simulated(policy="pqc_only")
async def test_a_routine_backup_never_comes_from_the_old_side(sim, monkeypatch):
    monkeypatch.setattr(backup, "is_own_address", lambda _: True)
    with ExitStack() as down:
        await give_up(sim, down)
    await sim.wait_until(lambda: list_stopped(sim) == set(OLD))

    async def save(**options):
        file = io.BytesIO()
        await sim.connect(OPERATOR).save_backup(
            file.write, passphrase=PASSPHRASE, argon2_memory_kib=8192, **options
        )
        return read_info(io.BytesIO(file.getvalue())).node_id

    assert await save() == "node-3"
    with pytest.raises(errors.RootNotReady, match="--node node-1 --allow-superseded"):
        await save(node="node-1")
    with pytest.raises(errors.InvalidField, match="needs a node"):
        await save(allow_superseded=True)


@simulated(policy="pqc_only")
async def test_the_old_side_is_kept_under_a_history_after_the_survivors(sim):
    with ExitStack() as down:
        encrypted = await give_up(sim, down)
    await sim.wait_until(lambda: list_stopped(sim) == set(OLD))
    client = sim.connect(OPERATOR)
    taken = (await client.rotate_key("shared")).version.version
    await asyncio.sleep(5)

    def keep(config):
        save_mark(config.node.data_dir, Mark(load_mark(config.node.data_dir).claim, "kept"))

    for name in OLD:
        await run_on(sim, name, keep)
    await asyncio.sleep(10)
    assert not list_stopped(sim), "although the survivor still answers"
    assert "node-3 runs a second cluster" in (await list_findings(sim, "node-1", "second-cluster"))[0]
    sim.hosts["node-3"].config = None
    sim.hosts["node-3"].kill()
    assert (await client.decrypt("last", encrypted)).plaintext == b"secret"
    assert (await client.rotate_key("shared")).version.version > taken


@simulated(sites=Sites.parse("a:1 b:2 w:3!", "a-b"), spares=1)
async def test_only_a_member_that_may_hold_a_root_is_believed(sim):
    fence = sim.hosts["node-1"].node.base.supersession

    async def hear(peer):
        await run_on(sim, "node-1", lambda _: fence.hear(peer, LATER, has_quorum=True))
        return fence.claim

    await sim.operator.add_member("node-4", "node-4:9101", "node-4:9201", site="b")
    await asyncio.sleep(1)
    assert [await hear(peer) for peer in ("node-3", "node-4", "node-9", "node-2")] == [None, None, None, LATER]


@pytest.mark.parametrize(
    ("has_quorum", "is_later", "stops"), [(True, True, False), (False, True, True), (True, False, True)]
)
@simulated(policy="pqc_only")
async def test_a_restore_does_not_stop_nodes_that_have_worked_throughout(sim, has_quorum, is_later, stops):
    fence = sim.hosts["node-1"].node.base.supersession
    claim = Claim(2**52, sim.truth.time_ms + (60_000 if is_later else -60_000), True, "node-3")
    await run_on(sim, "node-1", lambda _: fence.hear("node-3", claim, has_quorum=has_quorum))
    sim.hosts["node-1"].kill()
    await asyncio.sleep(3)
    fence = sim.hosts["node-1"].node.base.supersession
    await run_on(sim, "node-1", lambda _: fence.hear("node-3", claim, has_quorum=False))
    assert bool(fence.claim) == stops


@simulated(policy="pqc_only")
async def test_the_invariant_notices_nodes_that_believe_nothing(sim, monkeypatch):
    monkeypatch.setattr(Supersession, "hear", lambda *_, **__: None)
    breaches = []
    with monkeypatch.context() as patch, ExitStack() as down:
        await give_up(sim, down)
        patch.setattr(sim.runtime, "breach", lambda invariant, _: breaches.append(invariant))
        episode = EpisodeContext(RunContext(sim, None, None), sim.hosts["node-3"], 0, random.Random(0))
        await return_as_old_majority(episode, episode.host, [sim.hosts[name] for name in OLD], down.close)
    assert "one-cluster" in breaches
