"""With the default timers, slow disks cause no failed call and few elections, and the status names them."""

import asyncio
from contextlib import contextmanager
from datetime import UTC, datetime

import pytest

from qkms_chaos.simulation.cluster.configuration import OPERATOR
from qkms_chaos.simulation.cluster.sites import Sites
from qkms_client import linearizable
from qkms_client.errors import NoQuorum, TooStale
from qkms_client.verdict.credentials import Caller
from qkms_client.verdict.judge import judge
from qkms_node.consensus.raft import pauses
from simulations.directed import list_followers, simulated, wait_for_root
from simulations.outages import killed
from simulations.proposals import count_events

pytestmark = [pytest.mark.node, pytest.mark.slow]

WITNESS = {"sites": Sites.parse("w:1! a:2 b:3", links="a-b"), "round_trip_ms": 20}
QUICK = {"default_timers": True, "policy": "pqc_only"}


def slow_down(sim, names, seconds=1.0):
    for name in names:
        sim.hosts[name].machine.slow_sync_s = seconds


def read_term(sim):
    return max((host.node.base.replica.status().term for host in sim.members if host.node), default=0)


@contextmanager
def elections(sim, at_most):
    term = read_term(sim)
    yield
    assert read_term(sim) - term <= at_most


async def work(sim, name):
    kms = sim.connect(OPERATOR, timeout_s=10)
    await kms.create_key(name)
    encrypted = await kms.encrypt(name, b"text")
    await kms.rotate_key(name, expected_primary_version=1)
    assert (await kms.decrypt(name, encrypted.ciphertext)).plaintext == b"text"


async def read_findings(sim):
    verdict = judge(await sim.operator.status_of_all(), datetime.now(UTC), Caller())
    return {each.name: each for each in verdict.findings}


@pytest.mark.parametrize("plan", [QUICK, WITNESS], ids=["three nodes", "witness"])
@pytest.mark.parametrize("slow", [slice(3), slice(1, 3), slice(1)], ids=["all", "followers", "leader"])
@simulated(default_timers=True)
async def test_calls_succeed_while_each_sync_takes_a_second(sim, plan, slow):
    slow_down(sim, [sim.leader.name, *list_followers(sim)][slow])
    with elections(sim, at_most=2):
        await asyncio.gather(*(work(sim, f"key-{number}") for number in range(3)))


@simulated(seed=11, **QUICK)
async def test_many_writers_succeed_while_both_followers_suddenly_become_slow(sim):
    async def write(number):
        kms = sim.connect(OPERATOR, timeout_s=15)  # the default
        await asyncio.sleep(number * 0.17)
        await kms.create_key(f"key-{number}")
        await kms.encrypt(f"key-{number}", b"text")
        await kms.rotate_key(f"key-{number}", expected_primary_version=1)

    slow_down(sim, list_followers(sim))
    await asyncio.gather(*map(write, range(7)))


@simulated(default_timers=True, ready=False, snapshot_after_entries=5, eager_snapshots=True)
async def test_a_cluster_on_slow_disks_starts_rotates_its_root_and_takes_snapshots(sim):
    slow_down(sim, sim.hosts)
    with elections(sim, at_most=2):
        await wait_for_root(sim)
        await sim.operator.rotate_root(expected_epoch=1)
        await asyncio.gather(work(sim, "key"), wait_for_root(sim, 2))
    assert count_events(sim, sim.leader, "consensus.snapshot_taken")


@simulated(**QUICK)
async def test_slow_disks_are_remembered_between_rare_writes(sim):
    sim.runtime.patch(pauses, "KEPT_S", 2)
    slow_down(sim, list_followers(sim))
    await work(sim, "first")
    await asyncio.sleep(5)
    with elections(sim, at_most=0):
        await sim.operator.create_key("second")


@simulated(**QUICK)
async def test_the_status_names_a_slow_disk_until_it_recovers(sim):
    slow = list_followers(sim)[0]
    slow_down(sim, [slow], 0.3)
    for number in range(3):
        await sim.operator.create_key(f"key-{number}")
        await asyncio.sleep(0.5)
    assert (await read_findings(sim))["disk-slow"].subjects == (slow,)
    registry = sim.hosts[slow].node.base.metrics.registry
    below, above = (
        registry.get_sample_value("qkms_disk_sync_duration_seconds_bucket", {"file": "journal", "le": bound})
        for bound in ("0.25", "0.5")
    )
    assert above - below >= 3
    await asyncio.sleep(1)
    slow_down(sim, [slow], 0)
    await read_findings(sim)  # which leaves an audit record
    await sim.operator.create_key("last")
    await asyncio.sleep(1)
    assert "disk-slow" not in await read_findings(sim)


@simulated(**QUICK)
async def test_clients_find_the_node_with_a_quick_disk(sim):
    await sim.operator.create_key("key")
    followers = list_followers(sim)
    quick = sim.leader.name
    slow_down(sim, followers, 0.6)

    async def find_node():
        kms = sim.connect(OPERATOR, [*followers, quick], pin_endpoints=False)
        for _ in range(12):
            encrypted = await kms.encrypt("key", b"text")
            await asyncio.sleep(0.5)
        return encrypted.header.node_id

    assert set(await asyncio.gather(*(find_node() for _ in range(5)))) == {quick}


@simulated(**QUICK)
async def test_a_client_of_a_slow_cluster_does_not_give_up_its_first_attempt_early(sim):
    kms = sim.connect(OPERATOR, timeout_s=10)
    await kms.create_key("key")
    slow_down(sim, sim.hosts, 0.6)
    for _ in range(3):
        await kms.encrypt("key", b"text")
    slow_down(sim, sim.hosts, 4.0)
    assert await kms.encrypt("key", b"text", timeout=7)


@simulated(**QUICK)
async def test_a_node_that_is_left_alone_after_slow_syncs_still_says_why_it_refuses(sim):
    await sim.operator.create_key("key")
    alone, other = list_followers(sim)
    slow_down(sim, [alone])
    for number in range(3):
        await sim.operator.create_key(f"key-{number}")
        await asyncio.sleep(1.5)
    with killed(sim, sim.leader.name, other):
        slow_down(sim, [alone], 0)
        await asyncio.sleep(35)
        with pytest.raises(TooStale):
            await sim.connect(OPERATOR, timeout_s=5).encrypt("key", b"text")


@simulated(default_timers=True)
async def test_a_node_whose_peers_froze_after_earlier_pauses_names_the_lost_quorum(sim):
    slow_down(sim, sim.hosts)
    await work(sim, "key")
    slow_down(sim, sim.hosts, 0)
    kms = sim.connect(OPERATOR, [sim.leader.name])
    peers = [sim.hosts[name].process for name in list_followers(sim)]
    for peer in peers:
        peer.paused = True
    await asyncio.sleep(9)
    with pytest.raises(NoQuorum):
        await kms.get_key("key", consistency=linearizable(), timeout=3)
    for peer in peers:
        peer.resume()
