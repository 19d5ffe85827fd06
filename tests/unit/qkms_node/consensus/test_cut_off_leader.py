"""Defect A of PySyncObj with real processes: a leader that is cut off takes writes that can never be committed.

Meanwhile the majority continues and compacts its log. With the unmodified library, the deposed leader commits
its own tail when it is reconnected and reports success; then a snapshot erases the tail.
"""

import asyncio
from contextlib import suppress

import pytest
from tests.unit.qkms_node.consensus.conftest import MakeCluster
from tests.unit.qkms_node.consensus.toy_cluster import ToyCluster, ToyMember
from tests.unit.qkms_node.consensus.toy_load import REFUSED, Load, check_truth, code_of

from eventually import eventually
from qkms_dev.cluster.waits import patient
from relays import Relays

pytestmark = pytest.mark.cluster

SNAPSHOTS = {
    "snapshot_after_entries": 40,
    "keep_entries": 5,
    "snapshot_chunk_bytes": 1000,
    "segment_bytes": 20_000,
}
# One entry for every few commands, and no limit on unacknowledged ones.
LONG_TAILS = {"entry_bytes": 60, "entries_in_flight": 10_000, "window_messages": 10_000}
# A leader that is cut off keeps leading until it hears of another one, and keeps appending writes to its log.
NEVER_DOUBTS = {"leader_fallback_s": 10_000.0}
ROUNDS = 2  # one resets the connections when the network heals, one does not


async def cut_off_leader(cluster: ToyCluster, relays: Relays) -> ToyMember:
    """Cuts off a leader and returns it while it still leads; tries another one if it was just deposed."""

    async def cut() -> ToyMember | None:
        leader = await cluster.leader()
        # Until the first entry of a new leader is committed, it takes only one more, which would be the scout.
        await leader.barrier()
        relays.cut_off(leader.id)
        # Messages received before the cut may still depose it; the next answer but one is after that.
        await code_of(leader.propose("scout", within_s=0.2))
        if (await leader.status())["role"] == "LEADER":
            return leader
        relays.heal(reset=False)
        return None

    return await eventually(cut)


async def successor_of(leader: ToyMember, cluster: ToyCluster) -> ToyMember:
    """Returns the leader that the other members follow."""

    async def found() -> ToyMember | None:
        leaders = {(await member.status())["leader"] for member in cluster.besides(leader)}
        return None if leaders & {None, leader.id} or len(leaders) > 1 else cluster.members[leaders.pop()]

    return await eventually(found)


async def takes_into_its_log(member: ToyMember, command: str) -> None:
    """Waits until the command is on the member's disk."""

    async def taken() -> bool:
        return holds_on_disk(member, command)

    await eventually(taken)


def events(member: ToyMember, event: str) -> int:
    return member.log().count(event)


def holds_on_disk(member: ToyMember, command: str) -> bool:
    """True if the journal contains, or contained, an entry with the command."""
    for segment in member.config.with_suffix("").glob("data/journal/*.journal"):
        with suppress(FileNotFoundError):  # removed meanwhile, because a snapshot covers it
            if command.encode() in segment.read_bytes():
                return True
    return False


@pytest.mark.parametrize(
    ("minority", "majority", "limits"),
    [pytest.param(60, 240, {}, marks=pytest.mark.slow), (600, 240, LONG_TAILS)],
    ids=["a tail shorter than what the majority commits", "a longer tail"],
)
async def test_a_cut_off_leader_acknowledges_nothing_and_no_write_is_lost(
    make_cluster: MakeCluster, relays: Relays, minority: int, majority: int, limits: dict[str, int]
) -> None:
    cluster = make_cluster(relays=relays, timing=NEVER_DOUBTS, **SNAPSHOTS, **limits)
    await cluster.start()
    acknowledged: set[str] = set()
    refused: set[str] = set()

    def ended(names: list[str], endings: list[str]) -> None:
        for name, ending in zip(names, endings, strict=True):
            (acknowledged if ending == "OK" else refused if ending in REFUSED else set()).add(name)

    for turn in range(ROUNDS):
        leader = await cut_off_leader(cluster, relays)
        installed = events(leader, "snapshot_installed")
        doomed = [f"doomed-{turn}-{n}" for n in range(minority)]
        waiting = [f"waiting-{turn}-{n}" for n in range(20)]  # still waiting when the network heals
        ends = asyncio.gather(*(code_of(leader.propose(name, patient(1))) for name in doomed))
        late_ends = asyncio.gather(*(code_of(leader.propose(name)) for name in waiting))
        await takes_into_its_log(leader, doomed[0])
        successor = await successor_of(leader, cluster)
        taken = events(successor, "snapshot_taken")
        names = [f"majority-{turn}-{n}" for n in range(majority)]
        for start in range(0, majority, 4):
            some = names[start : start + 4]
            # If the successor stands still, it is replaced too, and some outcomes are unknown.
            ended(some, await asyncio.gather(*(code_of(successor.propose(name)) for name in some)))
        await successor.logs("snapshot_taken", taken + 1)

        endings = dict(zip(doomed, await ends, strict=True))
        assert set(endings.values()) <= {"OUTCOME_UNKNOWN", *REFUSED}
        assert endings[doomed[0]] == "OUTCOME_UNKNOWN"
        relays.heal(reset=turn % 2 == 1)
        ended(waiting, await late_ends)
        await cluster.agreed()
        assert events(leader, "snapshot_installed") > installed
    for member in cluster.members.values():
        counts = await member.call("counts")
        assert [name for name in acknowledged if counts.get(name) != 1] == []
        assert [name for name in counts if name.startswith("doomed") or name in refused] == []
        assert {counts[name] for name in counts if name != "scout"} == {1}


async def test_a_leader_that_can_only_receive_reports_correct_outcomes(
    make_cluster: MakeCluster, relays: Relays
) -> None:
    """Blocks one direction only: it hears its successor, but its own messages may arrive much later."""
    cluster = make_cluster(relays=relays, timing=NEVER_DOUBTS, **SNAPSHOTS)
    await cluster.start()
    load = Load(cluster, within_s=0.2)
    running = asyncio.create_task(load.run(clients=24))
    for turn in range(ROUNDS):
        await load.acknowledged(50)
        leader = await cluster.leader()
        relays.silence(leader.id)
        await successor_of(leader, cluster)
        await load.acknowledged(100)
        await load.ends("OUTCOME_UNKNOWN", 1)
        relays.heal(reset=turn % 2 == 1)
    load.stop()
    await running
    await check_truth(cluster, load)
