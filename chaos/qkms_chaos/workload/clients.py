"""The clients of a load, which create, rotate, disable, use and read a few keys at random (see `load_client`).

Roaming clients know every node; bound ones know only one, so that both sides of a partition are used.
"""

import asyncio
import random
from collections.abc import Callable, Sequence
from dataclasses import replace

from qkms_chaos.checking.history import Recorder
from qkms_chaos.workload.caller import Caller
from qkms_chaos.workload.load import LINEARIZABLE, STALE, Load
from qkms_chaos.workload.load_client import LoadClient
from qkms_chaos.workload.staging import Stager
from qkms_chaos.workload.watching import Watcher
from qkms_client import AsyncClient, Profile

TIMEOUT_S = 2.5
BOUND_TIMEOUT_S = 1.0
"""Time limit of a client of one node, which cannot switch to another."""
PAUSE_S = 0.02


async def create_keys(profile: Profile, load: Load, recorder: Recorder) -> None:
    """Creates the keys of the load before any fault. Raises QkmsError."""
    async with AsyncClient(profile) as client:
        operator = LoadClient("setup", client, random.Random(load.seed), recorder, load)  # noqa: S311
        for key in load.keys:
            await operator.create(key)


async def read_final_state(profile: Profile, load: Load, recorder: Recorder) -> None:
    """Reads every key at each node of the profile, at the levels LINEARIZABLE and STALE_OK."""
    for node, endpoint in profile.endpoints.items():
        async with AsyncClient(replace(profile, pin_endpoints=True, endpoints={node: endpoint})) as client:
            one = LoadClient(f"end@{node}", client, random.Random(load.seed), recorder, load, node)  # noqa: S311
            for key in load.keys:
                for named in (LINEARIZABLE, STALE):
                    await one.get(key, named)


def watchers_of(profile: Profile, load: Load, recorder: Recorder) -> list[Watcher]:
    """The watchers of the load, which continue after it."""
    roams = replace(profile, timeout_s=TIMEOUT_S, attempt_timeout_s=TIMEOUT_S / 2)
    return [
        Watcher(f"watcher-{number}", roams, random.Random(f"{load.seed} {number}"), recorder)  # noqa: S311
        for number in range(1, load.watchers + 1)
    ]


async def run_clients(
    profile: Profile,
    load: Load,
    watchers: Sequence[Watcher],
    recorder: Recorder,
    seconds: float,
    disturbed: Callable[[], bool],
) -> None:
    """Runs every client for `seconds`, and longer while `disturbed`.

    Errors of the cluster are recorded, not raised.
    """
    stop = asyncio.Event()
    rng = random.Random(load.seed)  # noqa: S311
    bound_nodes = ["" for _ in range(load.roaming)]
    bound_nodes += [node for node in profile.endpoints for _ in range(load.bound)]
    async with asyncio.TaskGroup() as group:
        group.create_task(_end(stop, seconds, disturbed))
        for number, node in enumerate(bound_nodes):
            name = f"c{number}" + (f"@{node}" if node else "")
            endpoints = {node: profile.endpoints[node]} if node else _rotated(profile, rng)
            time_s = BOUND_TIMEOUT_S if node else TIMEOUT_S
            own = replace(
                profile, pin_endpoints=True, endpoints=endpoints, timeout_s=time_s, attempt_timeout_s=time_s / 2
            )
            if load.timeout_s is not None:
                own = replace(own, timeout_s=load.timeout_s, attempt_timeout_s=profile.attempt_timeout_s)
            group.create_task(_run(own, name, random.Random(rng.random()), recorder, load, node, stop))  # noqa: S311
        roams = replace(profile, timeout_s=TIMEOUT_S, attempt_timeout_s=TIMEOUT_S / 2)
        for watcher in watchers:
            group.create_task(watcher.run(stop))
        for key in load.staged:
            chooses = random.Random(rng.random())  # noqa: S311
            group.create_task(_stage(roams, key, chooses, Caller(f"stager of {key}", recorder), stop))


async def _end(stop: asyncio.Event, seconds: float, disturbed: Callable[[], bool]) -> None:
    await asyncio.sleep(seconds)
    while disturbed():  # noqa: ASYNC110 -- the condition changes on another thread
        await asyncio.sleep(PAUSE_S)
    stop.set()


def _rotated(profile: Profile, rng: random.Random) -> dict[str, str]:
    nodes = list(profile.endpoints)
    rng.shuffle(nodes)
    return {node: profile.endpoints[node] for node in nodes}


async def _run(
    profile: Profile,
    name: str,
    rng: random.Random,
    recorder: Recorder,
    load: Load,
    node: str,
    stop: asyncio.Event,
) -> None:
    async with AsyncClient(profile) as client:
        one = LoadClient(name, client, rng, recorder, load, node)
        while not stop.is_set():
            await one.step()
            await asyncio.sleep(PAUSE_S * rng.uniform(0.5, 1.5))


async def _stage(profile: Profile, key: str, rng: random.Random, caller: Caller, stop: asyncio.Event) -> None:
    async with AsyncClient(profile) as client:
        stager = Stager(caller, client, rng)
        while not stop.is_set():
            await stager.step(key, stop)
