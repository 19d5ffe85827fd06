"""A cluster is bootstrapped once, by all of its initial members, whatever its nodes lose later."""

import asyncio
from contextlib import ExitStack
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from qkms_chaos.simulation.cluster.configuration import OPERATOR, get_member
from qkms_node.service.cluster.bootstrap_mark import list_marks
from qkms_node.service.cluster.member_file import load_members, member_file
from simulations.directed import simulated, wait_for_root
from simulations.joining import add_voter, remove
from simulations.proposals import REFUSED, Proposals, count_events, read_status

pytestmark = [pytest.mark.node, pytest.mark.slow]

LONG_S = 30
"""Many election timeouts, and longer than any wait of the bootstrap."""


async def grow(sim):
    """Grows a single node to three voters. Returns a ciphertext."""
    await sim.operator.create_key("payments")
    for name in ("node-2", "node-3"):
        await add_voter(sim, name)
    assert await sim.wait_until(lambda: len(load_members(sim.hosts["node-1"].config)) == 2, 2)
    return await sim.operator.encrypt("payments", b"secret")


async def assert_serves(sim, name, encrypted):
    await wait_for_root(sim)
    assert (await sim.connect(OPERATOR, [name]).decrypt("payments", encrypted)).plaintext == b"secret"


@simulated(policy="pqc_only", nodes=1, spares=1)
async def test_a_joining_node_does_not_bootstrap_a_cluster(sim):
    waiting = sim.hosts["node-2"]
    sim.install(waiting.name, [waiting.name], joining=True)
    await asyncio.sleep(LONG_S)
    status = read_status(waiting)
    assert (status.term, status.leader_id, status.configuration.voters) == (0, None, {})
    assert await Proposals(sim).propose(waiting, "early") in REFUSED


@simulated(policy="pqc_only", ready=False)
async def test_two_of_three_members_cannot_bootstrap_a_cluster(sim):
    """If two were enough, two members that lost their disks could bootstrap a second cluster beside the third."""
    *two, third = sim.members
    with third.keep_down():
        third.kill()
        await asyncio.sleep(LONG_S)
        assert [(read_status(host).term, read_status(host).leader_id) for host in two] == [(0, None)] * 2
    await wait_for_root(sim)


@simulated(policy="pqc_only", nodes=1, spares=2)
async def test_the_emptied_first_node_waits_for_the_members_that_it_remembers(sim):
    encrypted = await grow(sim)
    first, second, third = sim.members
    with second.keep_down(), third.keep_down():
        second.kill()
        third.kill()
        first.replace_disk()
        await asyncio.sleep(LONG_S)
        assert read_status(first).term == 0
        assert count_events(sim, first, "membership.rejoining") == 1
        assert "waits to rejoin node-2, node-3" in str(await sim.operator.status(first.name))
    await assert_serves(sim, first.name, encrypted)


@simulated(policy="pqc_only", nodes=1, spares=3)
async def test_an_emptied_node_rejoins_although_its_configuration_names_only_a_removed_member(sim):
    encrypted = await grow(sim)
    first, second, _ = sim.members
    assert [member.id for member in second.config.cluster.members] == ["node-1", "node-2"]
    await add_voter(sim, "node-4")
    await remove(sim, first.name)
    with first.keep_down():
        await first.stop()
        await wait_for_root(sim, 2)
        second.replace_disk()
        await assert_serves(sim, second.name, encrypted)


@simulated(policy="pqc_only", nodes=1, spares=2)
async def test_an_emptied_node_without_its_member_file_stops_and_says_how_to_rejoin(sim):
    encrypted = await grow(sim)
    first = sim.hosts["node-1"]
    elections = count_events(sim, first, "consensus.leading")
    first.replace_disk()
    member_file(first.config).unlink()
    first.start()
    with first.keep_down():
        with patch.object(sim.runtime, "breach") as breach:  # this node is meant to stop by itself
            assert await sim.wait_until(lambda: first.process is None, LONG_S)
        [(invariant, reason)] = [call.args for call in breach.call_args_list]
        assert invariant == "no-crash"
        assert "set joining = true" in reason
        assert count_events(sim, first, "consensus.leading") == elections == 1
        cluster = replace(first.config.cluster, joining=True, members=tuple(map(get_member, sim.hosts)))
        first.config = replace(first.config, cluster=cluster)
    await assert_serves(sim, first.name, encrypted)


async def empty_all(sim):
    """Returns the images of the disks, once the emptied nodes have had time to bootstrap."""
    assert await sim.wait_until(lambda: all(list_marks(host.config) for host in sim.members), 2)
    images = {}
    for host in sim.members:
        host.kill()
        images[host] = host.disk.image()
        host.replace_disk()
    await asyncio.sleep(LONG_S)
    assert [read_status(host).term for host in images] == [0] * len(images)
    return images


@simulated(policy="pqc_only")
async def test_members_without_their_disks_wait_until_these_return(sim):
    await sim.operator.create_key("payments")
    encrypted = await sim.operator.encrypt("payments", b"secret")
    images = await empty_all(sim)
    assert "node-1 has run before" in str(await sim.operator.status("node-1"))
    for host, image in images.items():
        host.replace_disk(image)
    warned = count_events(sim, sim.hosts["node-1"], "membership.rejoining")
    await assert_serves(sim, "node-1", encrypted)
    assert count_events(sim, sim.hosts["node-1"], "membership.rejoining") == warned


@pytest.mark.parametrize("how", ["await_restore", "delete the mark"])
@simulated(policy="pqc_only")
async def test_emptied_members_bootstrap_when_asked(sim, how):
    hosts = list(await empty_all(sim))
    sim.truth.lose_cluster()
    for host in hosts:
        if how == "await_restore":
            host.config = replace(host.config, cluster=replace(host.config.cluster, await_restore=True))
        else:
            list_marks(host.config)[0].unlink()
        host.kill()
    assert await sim.wait_until(lambda: all(host.node and read_status(host).leader_id for host in hosts), LONG_S)


@pytest.mark.parametrize("count", [2, 3])
@simulated(policy="pqc_only")
async def test_disks_that_were_not_mounted_for_a_while_still_vote(sim, count):
    await sim.operator.create_key("payments")
    encrypted = await sim.operator.encrypt("payments", b"secret")
    await asyncio.sleep(2)
    hosts = sim.members[:count]
    images = {}
    with ExitStack() as stack:
        for host in hosts:
            stack.enter_context(host.keep_down())
            host.kill()
            images[host.name] = host.disk.image()
            host.replace_disk()
        await asyncio.sleep(5)
    for host in hosts:
        await asyncio.sleep(5)
        host.replace_disk(images[host.name])
    await asyncio.sleep(5)
    assert not any(count_events(sim, host, "consensus.disk_went_back") for host in hosts[: count - 1])
    await assert_serves(sim, hosts[0].name, encrypted)


@pytest.mark.xfail(
    strict=True,
    raises=pytest.fail.Exception,
    reason="a node that has bootstrapped ignores the unknown members that dial it",
)
@simulated(policy="pqc_only", nodes=1, spares=2)
async def test_a_first_node_that_has_bootstrapped_again_reports_the_members_that_return(sim):
    """The node is installed anew from the folder of `init`, while the others cannot dial it."""
    await grow(sim)
    first, second, third = sim.members
    with patch.object(sim.runtime, "breach"):  # two clusters break the simulation's invariants
        with second.keep_down(), third.keep_down():
            second.kill()
            third.kill()
            first.replace_disk()
            sim.install(first.name, [first.name], joining=False)
            await asyncio.sleep(LONG_S)
            assert read_status(first).leader_id == first.name
        await asyncio.sleep(LONG_S)
        assert read_status(second).leader_id in (second.name, third.name)
        status = await sim.connect(OPERATOR, [first.name]).status()
        if not any(second.name in each for each in status.warnings):
            pytest.fail("the status does not mention the other cluster")
