"""Trials in which a node is cut off until it lacks a given number of bytes, and then catches up.

Every other trial cuts off the leader, the others a follower. Writers replace the labels of their own keys by the
largest possible ones. Two times are measured: from the cut to the first acknowledged write that began after it,
and from healing until all nodes report the same revision and state digest, without further writes. The backlog
counts the data of acknowledged writes, without the overhead of the log.
"""

import asyncio
import time
from collections.abc import Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass, field, replace
from itertools import count

from qkms_chaos.checking.history import Outcome, Recorder
from qkms_chaos.faults.kinds import HealNetwork, Isolate
from qkms_chaos.faults.nemesis import Nemesis
from qkms_chaos.workload.caller import Answer, Caller
from qkms_chaos.workload.event_loop import run_and_drain
from qkms_client import AsyncClient, Profile, load_profile
from qkms_dev.cluster.waits import OnProgress, WaitExpired
from qkms_dev.cluster.world import World

BACKLOG_BYTES = 10 * 1000 * 1000
WRITABLE_S = 2.0
CAUGHT_UP_S = 5.0
WRITERS = 8
TIMEOUT_S = 2.5
GIVES_UP_S = 120.0
"""Time after which a trial ends even if its backlog is still too small; the trial reports the size reached."""
CATCH_UP_TIMEOUT_S = 60.0


@dataclass(frozen=True)
class Trial:
    """One trial. Times are in seconds, and None means that the event did not happen.

    Attributes:
        cut_off: The node that was cut off.
        part: Its role.
        behind: How many revisions it lacked at the end, by its own report.
    """

    cut_off: str
    part: str
    first_write_s: float | None
    backlog_bytes: int
    behind: int
    caught_up_s: float | None

    def breaches(self) -> list[str]:
        """Violations of the promise."""
        name = f"{self.cut_off}, {self.part}, was cut off"
        found = []
        if self.first_write_s is None or self.first_write_s > WRITABLE_S:
            found.append(f"{name}: first write accepted after {_words(self.first_write_s)}")
        if self.backlog_bytes < BACKLOG_BYTES:
            found.append(f"{name}: only {self.backlog_bytes:,} bytes could be written during the cut")
        if self.behind <= 0:
            found.append(f"{name}: it lacked no revisions at the end, so it was not cut off")
        if self.caught_up_s is None or self.caught_up_s > CAUGHT_UP_S:
            found.append(f"{name}: the nodes reached the same state after {_words(self.caught_up_s)}")
        return found


@dataclass
class BacklogRun:
    """All trials, between the monotonic times `begun` and `ended`."""

    trials: list[Trial] = field(default_factory=list)
    begun: float = 0.0
    ended: float = 0.0


@dataclass
class _Written:
    """Acknowledged writes since the cut."""

    first: float | None = None
    total: int = 0
    enough: asyncio.Event = field(default_factory=asyncio.Event)


def backlog_trials(
    world: World, nemesis: Nemesis, recorder: Recorder, trials: int, on_progress: OnProgress
) -> BacklogRun:
    """Runs the trials. Raises QkmsError, or WaitExpired when there is no working cluster to begin with."""
    profile = replace(load_profile(world.cluster.layout.service_profile("payments")), pin_endpoints=True)
    keys = [f"backlog-{number}" for number in range(WRITERS)]
    for key in keys:
        world.payments.create_key(key)
    run = BacklogRun(begun=time.monotonic())
    for number in range(trials):
        leader = world.observer.wait_leader()
        part = "the leader" if number % 2 == 0 else "a follower"
        cut_off = leader if part == "the leader" else world.others(leader)[number // 2 % 2]
        run.trials.append(_trial(world, nemesis, recorder, profile, keys, cut_off, part))
        on_progress(f"{number + 1} of {trials}: {run.trials[-1]}")
    run.ended = time.monotonic()
    return run


def _trial(
    world: World,
    nemesis: Nemesis,
    recorder: Recorder,
    profile: Profile,
    keys: Sequence[str],
    cut_off: str,
    part: str,
) -> Trial:
    nemesis.inject(Isolate(cut_off))
    cut = nemesis.happened[-1].end
    written = run_and_drain(_write(profile, keys, recorder))
    seen = {node: status.revision for node, status in world.observer.statuses().items()}
    nemesis.inject(HealNetwork())
    healed = nemesis.happened[-1].end
    try:
        world.observer.wait_agreement(timeout_s=CATCH_UP_TIMEOUT_S)
        caught_up_s = time.monotonic() - healed
    except WaitExpired:
        caught_up_s = None
    first_s = None if written.first is None else written.first - cut
    behind = max(seen.values(), default=0) - seen.get(cut_off, 0)
    return Trial(cut_off, part, first_s, written.total, behind, caught_up_s)


async def _write(profile: Profile, keys: Sequence[str], recorder: Recorder) -> _Written:
    written = _Written()
    asyncio.get_running_loop().call_later(GIVES_UP_S, written.enough.set)
    async with AsyncExitStack() as stack, asyncio.TaskGroup() as group:
        for number, key in enumerate(keys):
            own = replace(
                profile,
                endpoints=_from(profile, number),
                pin_endpoints=True,
                timeout_s=TIMEOUT_S,
                attempt_timeout_s=TIMEOUT_S / 2,
            )
            client = await stack.enter_async_context(AsyncClient(own))
            group.create_task(_writer(client, Caller(f"writer {number}", recorder), key, written))
    return written


async def _writer(client: AsyncClient, caller: Caller, key: str, written: _Written) -> None:
    labels: dict[str, str] = {}

    async def update() -> Answer:
        changed = await client.update_key(key, labels=labels)
        return {}, changed.header

    for round_ in count():
        if written.enough.is_set():
            return
        labels = largest_labels(round_)
        if await caller.done("update", key, {}, update) is not Outcome.OK:
            continue
        written.first = written.first or time.monotonic()
        written.total += sum(len(name.encode()) + len(value.encode()) for name, value in labels.items())
        if written.total >= BACKLOG_BYTES:
            written.enough.set()


def largest_labels(round_: int) -> dict[str, str]:
    """The maximum number of labels, each as long as possible, in four-byte characters; new ones each round."""
    wide = chr(0x1F300 + round_ % 256)
    return {f"{number:02d}{wide * 61}": wide * 63 for number in range(64)}


def _from(profile: Profile, number: int) -> dict[str, str]:
    """The endpoints, starting with a different one for each writer."""
    nodes = list(profile.endpoints)
    shift = number % len(nodes)
    return {node: profile.endpoints[node] for node in (*nodes[shift:], *nodes[:shift])}


def _words(seconds: float | None) -> str:
    return "more than the time limit" if seconds is None else f"{seconds:.2f} s"
