"""Guarantees to clients, tested on three members as separate processes with real TLS and disks."""

import asyncio

import pytest

from consensus_rigs.toy_cluster import MakeCluster, ToyCluster, ToyMember
from consensus_rigs.toy_load import code_of
from real_clusters import unhurried

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


async def test_every_member_takes_proposals_and_serves_reads(
    make_cluster: MakeCluster,
) -> None:
    cluster = make_cluster(timing=unhurried.TIMING)
    await cluster.start()
    await takes_proposals_and_reads_its_own_writes(cluster)
    await a_barrier_covers_what_was_acknowledged_elsewhere(cluster)
    await proposals_of_one_moment_share_log_entries(cluster)
    await a_restart_continues_where_it_ended(cluster)


async def takes_proposals_and_reads_its_own_writes(cluster: ToyCluster) -> None:
    for member in cluster.members.values():
        assert await member.propose(f"at {member.id}") == f"at {member.id}:1"
        assert (await member.call("counts"))[f"at {member.id}"] == 1


async def a_barrier_covers_what_was_acknowledged_elsewhere(cluster: ToyCluster) -> None:
    first, second, third = cluster.members.values()
    for turn in range(20):
        await first.propose(f"command-{turn}")
        index = await second.barrier()
        assert f"command-{turn}" in await second.call("counts")
        assert index <= await third.barrier()
        assert f"command-{turn}" in await third.call("counts")


async def proposals_of_one_moment_share_log_entries(cluster: ToyCluster) -> None:
    before = await cluster.agreed()
    names = [f"{m.id}-{n}" for m in cluster.members.values() for n in range(100)]
    await asyncio.gather(*(cluster.members[name[:6]].propose(name) for name in names))
    assert (await cluster.agreed())["commit"] - before["commit"] < len(names) / 2
    assert set(names) <= set(await cluster.alive[0].call("counts"))


async def a_restart_continues_where_it_ended(cluster: ToyCluster) -> None:
    before = await cluster.agreed()
    await asyncio.gather(*(member.stop() for member in cluster.members.values()))
    await cluster.start()
    after = await cluster.agreed()
    assert (after["digest"], after["term"] > before["term"]) == (before["digest"], True)


@pytest.mark.parametrize(
    ("command", "expected", "reason"),
    [("fault", "APPLY_FAILED", "RuntimeError"), ("novelty", "ENTRY_UNREADABLE", "upgrade this node")],
)
async def test_an_exception_in_apply_stops_the_member(make_cluster, command, expected, reason):
    """Defect O: an exception in `apply` is not retried."""
    # A successor would commit the command first and stop. The old leader alone could never commit it.
    cluster = make_cluster(timing=unhurried.TIMING)
    await cluster.start()
    leader = await cluster.leader()
    assert await code_of(leader.propose(command)) in {"OUTCOME_UNKNOWN", "GONE"}
    code, text = await leader.fatal
    assert (code, reason in text) == (expected, True)
    assert await code_of(leader.propose("after")) == "NOT_COMMITTED"
    assert await code_of(leader.barrier()) == "NO_QUORUM"


async def test_a_data_directory_is_locked_by_one_process(make_cluster: MakeCluster) -> None:
    cluster = make_cluster()
    member = cluster.members["node-1"]
    await member.start()
    second = ToyMember(member.config, "node-1")
    assert (await second.try_start())["failed"] == "DATA_DIR_IN_USE"
    await second.stop()
