"""Times the draw and the collection of a fresh key, next to a key under the root alone, on the example one-link.

.venv/bin/python scripts/bench_encryptors.py
"""

import asyncio
import statistics
import tempfile
import time
from pathlib import Path

from qkms_chaos.workload.encryptors import allow, encryptor_of
from qkms_client import Rule
from qkms_dev.cluster.driver import Cluster
from qkms_dev.cluster.layout import open_layout
from qkms_dev.cluster.world import World, world_of
from qkms_qkd.topology import parse_topology
from qkms_qkd.topology.examples import read_example

ROUNDS = 100
PAUSE_S = 0.1
"""Between a draw and its collection, in which the master tells the slave the key_ID."""
CYCLE_S = 4.0
"""Nodes that take turns have one turn each in this time."""
ROUNDS_IN_TURNS = 10
SITES = {"east": ["sae:fresh-a"], "west": ["sae:fresh-b"]}


async def measure(world: World, *, takes_turns: bool) -> dict[str, list[float]]:
    """Milliseconds by kind of key and step. The two kinds alternate."""
    rounds = ROUNDS_IN_TURNS if takes_turns else ROUNDS
    times: dict[str, list[float]] = {}
    pairs = {kind: [encryptor_of(world, f"sae:{kind}-{end}") for end in "ab"] for kind in ("plain", "fresh")}
    for number in range(-rounds // 10, rounds):
        if takes_turns:  # in a row, most keys would fall into the turn that the first one has waited for
            await asyncio.sleep((CYCLE_S * number / rounds - time.time()) % CYCLE_S)
        for kind, (master, slave) in pairs.items():
            begun = time.perf_counter()
            drawn = await master.draw("east-1", slave.sae)
            draw_s = time.perf_counter() - begun
            await asyncio.sleep(PAUSE_S)
            begun = time.perf_counter()
            collected = await slave.collect("west-1", master.sae, *drawn.keys)
            collect_s = time.perf_counter() - begun
            if number >= 0:
                assert drawn.status == 200, drawn.body
                assert drawn.keys == collected.keys, collected.body
                for step, seconds in (("draw", draw_s), ("collection", collect_s)):
                    times.setdefault(f"{step}, {kind}", []).append(seconds * 1000)
            await asyncio.sleep(PAUSE_S)
    return times


def main() -> None:
    """Prints the times without prefetching, with it, and with nodes that also take turns at their KMEs."""
    prefetch = {"prefetch": {"low": 16, "high": 48}}
    for name, qkd in (
        ("no prefetching", {}),
        ("prefetching", prefetch),
        ("prefetching, taking turns", {**prefetch, "take_turns": True}),
        ("no prefetching, taking turns", {"take_turns": True}),
    ):
        settings = {"node": {"northbound": {"sites": SITES}, "qkd": qkd}}
        with tempfile.TemporaryDirectory() as folder:
            layout = open_layout(Path(folder), topology=parse_topology(read_example("one-link")))
            with Cluster(layout, overrides=settings) as cluster:
                cluster.start()
                with world_of(cluster) as world:
                    world.observer.wait_root(1)
                    saes = [f"sae:{kind}-{end}" for kind in ("plain", "fresh") for end in "ab"]
                    allow(world, "bench", [Rule(("northbound.*",), ("saePairs/*",))], *saes)
                    times = asyncio.run(measure(world, takes_turns="take_turns" in qkd))
        print(name)
        for step, each in sorted(times.items()):
            print(f"  {step}: median {statistics.median(each):.0f} ms, maximum {max(each):.0f} ms")


if __name__ == "__main__":
    main()
