"""Kills members at their k-th change of the disk under load: in the journal, during compaction and at start.

Either by SIGKILL, which can leave half a write, or like a power failure, which also discards all unsynced data.
Sometimes two or all members die at about the same time. The soak test does this a hundred times.
"""

import asyncio
import random
from collections import Counter
from pathlib import Path

import pytest

from consensus_rigs.toy_cluster import ALWAYS_COMPACTING, MakeCluster, ToyMember
from consensus_rigs.toy_load import Load, check_truth

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

DEATHS = (20, pytest.param(100, marks=pytest.mark.soak))
# Part of the path -> number of calls on it to choose from. A compaction or a start makes about ten.
AT = {"/journal/": 30, "/snapshots/": 10, "/data/": 40}
DIES_WITHIN_S = 0.5


def doom(member: ToyMember, part: str) -> None:
    member.disk.fail(f"any {part} {random.randrange(AT[part])} 1 {random.choice(('KILL', 'POWER'))}")


async def start(member: ToyMember) -> int:
    """Starts the member, sometimes with a fault that kills it during the start; returns the number of kills."""
    killed = False
    if random.random() < 0.25:
        member.disk.fail(f"any /data/ {random.randrange(12)} 1 {random.choice(('KILL', 'POWER'))}")
        killed = await member.try_start() == {}
        await member.kill()  # otherwise the fault could still kill it, just after the start
    member.disk.heal()
    await member.start()
    return int(killed)


@pytest.mark.parametrize("enough", DEATHS)
async def test_kills_at_disk_calls_lose_nothing(make_cluster: MakeCluster, disk_shim: Path, enough: int) -> None:
    cluster = make_cluster(shim=disk_shim, **ALWAYS_COMPACTING)
    await cluster.start()
    load = Load(cluster, within_s=2)
    running = asyncio.create_task(load.run(clients=16))
    deaths: Counter[str] = Counter()
    while deaths.total() < enough or min(deaths[kind] for kind in (*AT, "start")) < enough // 30:
        await load.acknowledged(5)
        part = random.choice(list(AT))
        victims = random.sample(cluster.alive, random.choice((1, 1, 1, 2, 3)))
        for victim in victims:
            doom(victim, part)
        ended = await asyncio.gather(*(victim.dies(DIES_WITHIN_S) for victim in victims))
        deaths[part] += sum(ended)
        # If the others died first, this member writes nothing any more.
        await asyncio.gather(*(victim.kill() for victim in victims))
        deaths["start"] += sum(await asyncio.gather(*(start(victim) for victim in victims)))
    load.stop()
    await running
    await check_truth(cluster, load)
