"""Every file and folder that a member relies on has a durable name. Records the system calls of a real process."""

from pathlib import Path

import pytest

from consensus_rigs.toy_cluster import MakeCluster

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

TINY = {"snapshot_after_entries": 10, "keep_entries": 2, "segment_bytes": 2000}


def names_at_risk(calls: list[tuple[str, Path]]) -> set[str]:
    """Returns names created or moved in a folder that was not synced since: a power loss may undo them."""
    at_risk: set[Path] = set()
    for call, path in calls:
        if call in ("create", "rename") and path.suffix != ".tmp" and path.name != "lock":
            at_risk.add(path)
        elif call == "sync":
            at_risk = {name for name in at_risk if name.parent != path}
        elif call == "remove":
            at_risk.discard(path)
    return {path.name for path in at_risk}


async def test_a_new_members_files_survive_a_power_loss(
    make_cluster: MakeCluster, disk_shim: Path, three_members: dict[str, str]
) -> None:
    cluster = make_cluster(addresses={"node-1": three_members["node-1"]}, shim=disk_shim, **TINY)
    member = cluster.members["node-1"]
    member.disk.trace()
    await member.start()
    await member.propose("first")
    made = {path.name for call, path in member.disk.calls() if call in ("create", "rename")}
    assert {"data", "journal", "snapshots", "000000000001.journal"} <= made
    assert names_at_risk(member.disk.calls()) == set()


async def test_snapshots_and_later_segments_survive_a_power_loss(
    make_cluster: MakeCluster, disk_shim: Path, three_members: dict[str, str]
) -> None:
    """Defect H: snapshots are durable before the log is trimmed."""
    cluster = make_cluster(addresses={"node-1": three_members["node-1"]}, shim=disk_shim, **TINY)
    member = cluster.members["node-1"]
    member.disk.trace()
    await member.start()
    for turn in range(60):
        await member.propose(f"command-{turn}")
    await member.logs("consensus.snapshot_taken")  # a member that stops abandons one that it is writing
    await member.stop()
    renamed = [path for call, path in member.disk.calls() if call == "rename"]
    assert {path.suffix for path in renamed} == {".journal", ".snapshot", ""}, "and those without a suffix"
    assert names_at_risk(member.disk.calls()) == set()


@pytest.mark.parametrize("calls", [1, 4, 6, 12, 15])
async def test_a_restart_syncs_names_left_by_a_killed_start(
    make_cluster: MakeCluster, disk_shim: Path, three_members: dict[str, str], calls: int
) -> None:
    cluster = make_cluster(addresses={"node-1": three_members["node-1"]}, shim=disk_shim, **TINY)
    member = cluster.members["node-1"]
    member.disk.trace()
    member.disk.fail(f"any /node-1 {calls} 1 KILL")
    assert await member.try_start() == {}
    await member.died()
    assert len(member.disk.calls()) == calls
    member.disk.heal()
    await member.start()
    await member.propose("first")
    assert names_at_risk(member.disk.calls()) == set()
