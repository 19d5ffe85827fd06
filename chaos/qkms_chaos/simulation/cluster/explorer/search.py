"""Plays one sequence of steps, or all sequences up to a length."""

import asyncio
import random
from collections.abc import Iterable, Iterator
from concurrent.futures import Executor
from dataclasses import dataclass, field, replace

from qkms_chaos.simulation.cluster.cluster import Cluster
from qkms_chaos.simulation.cluster.explorer.healing import Healing
from qkms_chaos.simulation.cluster.explorer.removals import Removals
from qkms_chaos.simulation.cluster.explorer.starts import STARTS
from qkms_chaos.simulation.cluster.explorer.walk import Walk
from qkms_chaos.simulation.cluster.run import Checks
from qkms_chaos.simulation.cluster.runtime.runtime import Breach, Event, Runtime, describe_exception

SERVING_S = 10.0
"""How long a healthy cluster may take to serve the operator's client, which also lists removed nodes."""


@dataclass(frozen=True)
class Sequence:
    """The name of a start, and the steps from there. The seed decides the timing."""

    start: str
    steps: tuple[str, ...] = ()
    seed: int = 0


@dataclass
class Outcome:
    """The result of a sequence.

    Attributes:
        refused: The steps that failed, or ran out of time.
        following: The steps that could have come next. None follows a refused step.
        remedy: The runbook that restored the quorum, if one had to.
    """

    sequence: Sequence
    refused: list[str] = field(default_factory=list)
    following: list[str] = field(default_factory=list)
    remedy: str = ""
    breach: Breach | None = None
    timeline: list[Event] = field(default_factory=list)


def search(pool: Executor, first: Iterable[Sequence], depth: int, limit: int | None) -> Iterator[Outcome]:
    """Yields the outcomes of `first` and of their extensions by up to `depth` steps, the shortest first.

    A sequence with a breach is not extended. If more than `limit` sequences have the same length, their seed
    draws a sample.
    """
    todo = list(first)
    for _ in range(depth + 1):
        longer: list[Sequence] = []
        for outcome in pool.map(play, todo):
            yield outcome
            if outcome.breach is None:
                played = outcome.sequence
                longer += [replace(played, steps=(*played.steps, step)) for step in outcome.following]
        todo = longer
        if limit is not None and len(todo) > limit:
            todo = random.Random(todo[0].seed).sample(todo, limit)  # noqa: S311


def play(sequence: Sequence, *, trace: bool = False) -> Outcome:
    """Takes the steps, follows the manual, and checks the cluster. Keeps the timeline if `trace`."""
    runtime = Runtime(sequence.seed)
    outcome = Outcome(sequence)

    async def main() -> None:
        try:
            await _play(Cluster(runtime, STARTS[sequence.start].plan), outcome)
        except Exception as error:
            runtime.breach("recovers", describe_exception(error))

    runtime.run(main)
    return replace(outcome, breach=runtime.first_breach, timeline=runtime.timeline if trace else [])


async def _play(cluster: Cluster, outcome: Outcome) -> None:
    start = STARTS[outcome.sequence.start]
    operator = cluster.operator
    checks = Checks(cluster)
    removals = Removals(cluster)
    walk = Walk(cluster)
    healing = Healing(walk, checks.recovery)
    await cluster.start()
    encrypted = None
    if start.event:
        while all(what != start.event for _, _, what, _ in cluster.runtime.timeline):  # noqa: ASYNC110
            await asyncio.sleep(0.002)
    else:
        await healing.run()
        await operator.create_key("old")
        encrypted = await operator.encrypt("old", b"secret")
        for step in start.steps:
            if not await walk.take(step):
                cluster.runtime.breach("recovers", f"a healthy cluster refuses {step}")
            await healing.run()
        await asyncio.sleep(1)  # for the first reports of each node

    outcome.refused = [step for step in outcome.sequence.steps if not await walk.take(step)]
    outcome.following = [] if outcome.refused else walk.list_steps()

    await healing.run()
    outcome.remedy = healing.remedy
    if encrypted is not None:
        await operator.decrypt("old", encrypted, timeout=SERVING_S)
    await operator.create_key("new", timeout=SERVING_S)
    removals.check()
    checks.finish()
