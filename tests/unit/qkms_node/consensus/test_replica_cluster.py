"""Guarantees to clients, tested on three members as separate processes with real TLS and disks."""

import asyncio
import signal
import time

import pytest
from tests.unit.qkms_node.consensus.conftest import MakeCluster
from tests.unit.qkms_node.consensus.toy_cluster import LONG_S, ToyCluster, ToyMember
from tests.unit.qkms_node.consensus.toy_load import Load, check_truth, code_of

import unhurried
from eventually import eventually
from qkms_dev.cluster.waits import patient

pytestmark = pytest.mark.cluster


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


@pytest.mark.slow
async def test_killing_the_leader_loses_and_repeats_nothing(make_cluster: MakeCluster) -> None:
    cluster = make_cluster()
    await cluster.start()
    load = Load(cluster)
    running = asyncio.create_task(load.run(clients=12))
    for _ in range(2):
        await load.acknowledged(50)
        leader = await cluster.leader()
        await leader.kill()
        await cluster.leader(besides=leader.id)
        await load.acknowledged(50)
        await leader.start()
    load.stop()
    await running
    await check_truth(cluster, load)


@pytest.mark.slow
async def test_all_killed_at_once_and_restarted_have_the_same_state(make_cluster: MakeCluster) -> None:
    cluster = make_cluster()
    await cluster.start()
    load = Load(cluster)
    running = asyncio.create_task(load.run(clients=12))
    for _ in range(2):
        await load.acknowledged(50)
        await asyncio.gather(*(member.kill() for member in cluster.members.values()))
        await cluster.start()
    load.stop()
    await running
    await check_truth(cluster, load)


async def test_a_member_without_a_majority_refuses_in_time(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(timing=unhurried.TIMING)
    await cluster.start()
    leader = await cluster.leader()
    await leader.propose("before")
    for member in cluster.members.values():
        if member is not leader:
            await member.kill()

    async def knows_that_it_leads_nobody() -> bool:
        began = time.monotonic()
        *reads, write = await asyncio.gather(
            *(code_of(leader.barrier(within_s=1)) for _ in range(20)),
            code_of(leader.propose("alone", within_s=1)),
        )
        assert time.monotonic() - began < patient(5)
        assert set(reads) == {"NO_QUORUM"}
        assert write in {"NO_QUORUM", "NOT_COMMITTED", "OUTCOME_UNKNOWN"}
        return write == "NO_QUORUM"

    await eventually(knows_that_it_leads_nobody)
    status = await leader.status()
    assert (status["role"] != "LEADER", status["leader"], status["connected"]) == (True, None, [])
    assert status["staleness"] > 1


async def test_a_resumed_leader_does_not_answer_stale_reads(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(timing=unhurried.TIMING)
    await cluster.start()
    sleeper = await cluster.leader()
    await sleeper.propose("before")
    sleeper.signal(signal.SIGSTOP)
    others = [member for member in cluster.members.values() if member is not sleeper]

    async def succeeded() -> ToyMember | None:
        leaders = {(await member.status())["leader"] for member in others}
        return None if leaders & {None, sleeper.id} else cluster.members[leaders.pop()]

    successor = await eventually(succeeded)
    await successor.propose("meanwhile")
    pending = [asyncio.create_task(sleeper.barrier()), asyncio.create_task(sleeper.barrier())]
    sleeper.signal(signal.SIGCONT)
    await asyncio.gather(*pending)
    assert "meanwhile" in await sleeper.call("counts")


@pytest.mark.slow
async def test_a_member_that_was_away_too_long_gets_a_snapshot(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(
        timing=unhurried.TIMING,
        snapshot_after_entries=40,
        keep_entries=10,
        snapshot_chunk_bytes=1000,
        segment_bytes=20_000,
    )
    await cluster.start()
    away = cluster.besides(await cluster.leader())[0]
    await cluster.alive[0].propose("before")
    await away.kill()
    for n in range(100):
        await cluster.alive[n % 2].propose(f"command-{n}|{100 * 'x'}")
    for member in cluster.alive:
        await member.logs("snapshot_taken")  # another thread writes it
    await away.start()
    await cluster.agreed()
    assert "snapshot_installed" in away.log()
    assert len(await away.call("counts")) == 101
    await asyncio.gather(*(member.kill() for member in cluster.members.values()))
    await cluster.start()
    await cluster.agreed()
    assert len(await away.call("counts")) == 101


async def test_leadership_is_transferred_under_load(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(timing=unhurried.TIMING)
    await cluster.start()
    load = Load(cluster)
    running = asyncio.create_task(load.run(clients=8))
    await load.acknowledged(50)
    leader = await cluster.leader()
    heir = next(member for member in cluster.members.values() if member is not leader)
    assert await leader.call("transfer", target=heir.id, within_s=LONG_S)
    assert await cluster.leader(besides=leader.id) is heir
    await load.acknowledged(50)
    load.stop()
    await running
    await check_truth(cluster, load)
    assert set(load.ended.values()) == {"OK"}


async def test_an_exception_in_apply_stops_the_member(make_cluster: MakeCluster) -> None:
    """Defect O: an exception in `apply` is not retried."""
    # A successor would commit the command first and stop. The old leader alone could never commit it.
    cluster = make_cluster(timing=unhurried.TIMING)
    await cluster.start()
    leader = await cluster.leader()
    assert await code_of(leader.propose("fault")) in {"OUTCOME_UNKNOWN", "GONE"}
    code, text = await leader.fatal
    assert (code, "RuntimeError" in text) == ("APPLY_FAILED", True)
    assert await code_of(leader.propose("after")) == "NOT_COMMITTED"
    assert await code_of(leader.barrier()) == "NO_QUORUM"


async def test_a_data_directory_is_locked_by_one_process(make_cluster: MakeCluster) -> None:
    cluster = make_cluster()
    member = cluster.members["node-1"]
    await member.start()
    second = ToyMember(member.config, "node-1")
    assert (await second.try_start())["failed"] == "DATA_DIR_IN_USE"
    await second.stop()
