"""kill -9 of one, two or all members at random times, under load and constant compaction.

The soak test kills a hundred times. test_kills_at_disk_calls.py does the same at chosen writes.
"""

import asyncio
import random

import pytest

from consensus_rigs.toy_cluster import ALWAYS_COMPACTING, MakeCluster
from consensus_rigs.toy_load import Load, check_truth

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

KILLS = (10, pytest.param(100, marks=pytest.mark.soak))


@pytest.mark.parametrize("kills", KILLS)
async def test_kills_at_random_times_lose_nothing(make_cluster: MakeCluster, kills: int) -> None:
    cluster = make_cluster(**ALWAYS_COMPACTING)
    await cluster.start()
    load = Load(cluster, within_s=2)
    running = asyncio.create_task(load.run(clients=16))
    killed = 0
    while killed < kills:
        await load.acknowledged(5)
        await asyncio.sleep(random.random() * 0.2)
        victims = random.sample(cluster.alive, random.choice((1, 1, 1, 2, 3)))
        await asyncio.gather(*(victim.kill() for victim in victims))
        killed += len(victims)
        await asyncio.sleep(random.choice((0, random.random() * 0.3)))
        await asyncio.gather(*(victim.start() for victim in victims))
    for member in cluster.members.values():
        await member.logs("snapshot_taken", max(1, kills // 10))
    load.stop()
    await running
    await check_truth(cluster, load)
