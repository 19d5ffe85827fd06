"""Full and failing disks of real members (defect I): they stop or refuse, and recover with the disk."""

import asyncio
import json
from pathlib import Path

import pytest

from basics.eventually import eventually
from consensus_rigs.toy_cluster import MakeCluster, ToyCluster, ToyMember
from consensus_rigs.toy_load import REFUSED, Load, check_truth, code_of

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

SMALL_SEGMENTS = {"segment_bytes": 4000}
COMPACTING = {"snapshot_after_entries": 20, "keep_entries": 5, "segment_bytes": 8000}

# Each fault occurs once, so a member that retried would wrongly believe that the data was stored.
FAULTS = {
    "a write finds the disk full": "write /journal/ 5 1 ENOSPC",
    "a new segment finds the disk full": "allocate /journal/ 0 1 ENOSPC",
    "a sync fails": "sync .journal 5 1 EIO",
    "the sync of a new segment fails": "sync .tmp 0 1 EIO",
    "the sync of the folder fails": "sync /data/journal$ 0 1 EIO",
}


async def the_one(cluster: ToyCluster, role: str) -> ToyMember:
    leader = await cluster.leader()
    return leader if role == "leader" else cluster.besides(leader)[0]


def takes_no_snapshots(member: ToyMember) -> None:
    """Lets the member only receive snapshots, from its next start on."""
    settings = json.loads(member.config.read_text())
    settings["limits"]["snapshot_after_entries"] = 1 << 40
    member.config.write_text(json.dumps(settings))


@pytest.mark.parametrize(
    ("role", "fault"),
    [
        # Each fault is tried in one role, and both roles meet a full disk and a failed sync.
        pytest.param(role, fault, marks=[pytest.mark.soak] * ((row + column) % 2))
        for column, role in enumerate(["leader", "follower"])
        for row, fault in enumerate(FAULTS)
    ],
)
async def test_a_member_with_a_failing_disk_stops_and_recovers(
    make_cluster: MakeCluster, disk_shim: Path, role: str, fault: str
) -> None:
    cluster = make_cluster(shim=disk_shim, **SMALL_SEGMENTS)
    await cluster.start()
    load = Load(cluster)
    running = asyncio.create_task(load.run(clients=12))
    await load.acknowledged(20)
    faulty = await the_one(cluster, role)
    faulty.disk.fail(FAULTS[fault])
    code, text = await faulty.fatal
    assert code == "DISK_FAULT"
    assert "/data/journal" in text
    assert await code_of(faulty.propose("after the fault")) in REFUSED
    assert await code_of(faulty.barrier()) == "NO_QUORUM"
    await load.acknowledged(50)
    await faulty.stop()
    faulty.disk.heal()
    await faulty.start()
    await load.acknowledged(50)
    load.stop()
    await running
    await check_truth(cluster, load)


@pytest.mark.parametrize("fault", FAULTS)
async def test_a_lone_member_acknowledges_only_stored_writes(
    make_cluster: MakeCluster, disk_shim: Path, three_members: dict[str, str], fault: str
) -> None:
    """With a single member, no other copy can hide a false acknowledgement."""
    cluster = make_cluster(addresses={"node-1": three_members["node-1"]}, shim=disk_shim, **SMALL_SEGMENTS)
    await cluster.start()
    member = cluster.members["node-1"]
    load = Load(cluster)
    running = asyncio.create_task(load.run(clients=12))
    for _ in range(2):
        await load.acknowledged(20)
        member.disk.fail(FAULTS[fault])
        assert (await member.fatal)[0] == "DISK_FAULT"
        await member.kill()
        member.disk.heal()
        await member.start()
    load.stop()
    await running
    await check_truth(cluster, load)


async def test_a_start_on_a_full_disk_fails_with_the_reason(
    make_cluster: MakeCluster, disk_shim: Path, three_members: dict[str, str]
) -> None:
    cluster = make_cluster(addresses={"node-1": three_members["node-1"]}, shim=disk_shim)
    await cluster.start()
    member = cluster.alive[0]
    await member.propose("before")
    await member.kill()
    member.disk.fail("write,allocate,truncate,create / 0 0 ENOSPC")
    refused = await member.try_start()
    assert refused["failed"] == "DISK_FAULT"
    assert "/data/journal" in refused["text"]
    assert "No space left" in refused["text"]
    await member.stop()
    member.disk.heal()
    await member.start()
    await cluster.agreed()
    assert "before" in await member.call("counts")


@pytest.mark.parametrize(
    ("fault", "failures"),
    [
        ("create /snapshots/ 0 3 ENOSPC", 3),
        ("write /snapshots/ 0 6 ENOSPC", 3),  # each write is tried twice, the second time when the file is closed
        ("sync /snapshots/ 0 3 EIO", 3),
        ("rename /snapshots/ 0 3 EIO", 3),
        ("sync /data/snapshots$ 0 3 EIO", 3),
    ],
    ids=["full at the creation", "full at a write", "sync of the file", "rename", "sync of the folder"],
)
async def test_a_snapshot_that_cannot_be_written_is_reported_and_retried_later(
    make_cluster: MakeCluster, disk_shim: Path, three_members: dict[str, str], fault: str, failures: int
) -> None:
    cluster = make_cluster(addresses={"node-1": three_members["node-1"]}, shim=disk_shim, **COMPACTING)
    await cluster.start()
    load = Load(cluster)
    running = asyncio.create_task(load.run(clients=8))
    member = cluster.members["node-1"]
    snapshots = member.config.with_suffix("") / "data" / "snapshots"
    member.disk.fail(fault)
    await member.logs("consensus.snapshot_failed", failures)
    await member.logs("consensus.snapshot_taken", member.log().count("consensus.snapshot_taken") + 1)
    load.stop()
    await running
    await cluster.agreed()
    assert not member.fatal.done()

    async def one_left() -> bool:
        return [path.suffix for path in snapshots.iterdir()] == [".snapshot"]

    await eventually(one_left)
    await member.kill()
    member.disk.heal()  # a new process starts counting at 0
    await member.start()
    await check_truth(cluster, load)


@pytest.mark.parametrize(
    "fault",
    [
        "write arriving 3 1 ENOSPC",
        "sync arriving 0 1 EIO",
        "rename /snapshots/ 0 1 EIO",
    ],
)
async def test_a_received_snapshot_that_cannot_be_stored_stops_the_member(
    make_cluster: MakeCluster, disk_shim: Path, fault: str
) -> None:
    cluster = make_cluster(shim=disk_shim, snapshot_chunk_bytes=50, **COMPACTING)
    await cluster.start()
    load = Load(cluster)
    running = asyncio.create_task(load.run(clients=8))
    away = cluster.besides(await cluster.leader())[0]
    await away.kill()
    # The second snapshot begins after the kill, perhaps at once. With the third, the log lacks what `away` needs.
    for member in cluster.alive * 3:
        await member.logs("snapshot_taken", member.log().count("snapshot_taken") + 1)
    takes_no_snapshots(away)  # one that was due would meet the fault first
    away.disk.fail(fault)
    await away.start()
    code, text = await away.fatal
    assert (code, "/data/snapshots" in text) == ("DISK_FAULT", True)
    await load.acknowledged(50)
    await away.kill()
    away.disk.heal()
    await away.start()
    load.stop()
    await running
    await check_truth(cluster, load)
    assert "snapshot_installed" in away.log()
