"""Rotation under load: clients use keys while these rotate, root epochs change and a node restarts.

Keys rotate every second. Apart from the keys in use, one key has a staged version throughout, which must not be
used, and one has a version that is destroyed before the load begins. At the end every ciphertext is decrypted at
every node. The history records everything for the checkers; this module only checks that no decryption fails.
"""

import asyncio
import random
import time
import uuid
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from datetime import timedelta

from qkms_chaos.checking.history import Op, Outcome, Recorder, Value, fingerprint
from qkms_chaos.checking.key_model import number
from qkms_chaos.faults.nemesis import Nemesis
from qkms_chaos.workload.caller import Answer, Caller
from qkms_chaos.workload.clients import create_keys, read_final_state
from qkms_chaos.workload.load import LINEARIZABLE, OWN, Load
from qkms_chaos.workload.load_client import Encrypted, LoadClient, decrypt_arguments
from qkms_chaos.workload.records import read_records
from qkms_client import AsyncClient, Profile, QkmsError, batch, load_profile
from qkms_client.types.secret import Decrypted
from qkms_dev.cluster.waits import NotYet, OnProgress, WaitExpired, patient, wait_for
from qkms_dev.cluster.world import World

CLIENTS = 32
KEYS = ("rotating-1", "rotating-2", "rotating-3", "rotating-4")
STAGED = "with-a-staged-version"
DESTROYED = "with-a-destroyed-version"
ROTATE_EVERY_S = 1.0
PAUSE_S = 0.05
MAX_STALENESS = timedelta(seconds=1)
LOAD = Load(keys=(*KEYS, STAGED, DESTROYED), max_staleness=MAX_STALENESS)
LEVELS = (OWN, LINEARIZABLE)
SHARES = (3, 1)
DECRYPTS_DESTROYED = 0.02
TIMEOUT_S = 20.0
AGREE_S = 30.0
AT_ONCE = 64


@dataclass
class RotationRun:
    """The results of a run.

    `disagreement`: the reason why the nodes did not reach the same state; empty if they did.

    Times are monotonic.
    """

    ops: Sequence[Op]
    encrypted: list[Encrypted] = field(default_factory=list)
    epochs: int = 0
    restarted: str = ""
    disagreement: str = ""
    begun: float = 0.0
    agreed: float = 0.0

    @property
    def rotations(self) -> int:
        """Versions that became primary during the load."""
        return sum(op.call == "rotate" and op.outcome is Outcome.OK and op.key in KEYS for op in self.ops)

    def list_missing_events(self) -> list[str]:
        """Returns what the load has yet to do before the run can show anything."""
        rotated = {op.key for op in self.ops if op.call == "rotate" and op.outcome is Outcome.OK}
        missing = [f"{key} has not rotated" for key in KEYS if key not in rotated]
        if not any(op.call == "decrypt" and op.reason == "VERSION_DESTROYED" for op in self.ops):
            missing.append("no decryption with the destroyed version was refused")
        return missing

    def breaches(self) -> list[str]:
        """No decryption fails for any reason, except under the destroyed version."""
        return [
            f"a decryption failed: {op}"
            for op in self.ops
            if op.call == "decrypt" and op.outcome is not Outcome.OK
            if (op.key, number(op.args.get("version"))) != (DESTROYED, 1)
        ]


async def rotation_under_load(
    world: World, nemesis: Nemesis, recorder: Recorder, seconds: float, on_progress: OnProgress, seed: int
) -> RotationRun:
    """Runs the load, then decrypts all ciphertexts and reads the records of every node.

    The load lasts for `seconds`, and on a slow machine until the faults and its own events have happened.
    Raises QkmsError, WaitExpired, ProcessDied.
    """
    run = RotationRun(recorder.ops)
    known = load_profile(world.cluster.layout.service_profile("payments"))
    profile = replace(known, pin_endpoints=True, timeout_s=patient(TIMEOUT_S))
    rng = random.Random(seed)  # noqa: S311
    await create_keys(profile, LOAD, recorder)
    async with AsyncClient(profile) as client:
        operator = LoadClient("operator", client, rng, recorder, LOAD)
        old = await _prepare(operator, client, Caller("stager", recorder))
        run.begun = time.monotonic()
        on_progress(f"{CLIENTS} clients for {seconds:g} s")
        try:
            async with asyncio.TaskGroup() as group:
                schedule = group.create_task(asyncio.to_thread(_follow_schedule, world, nemesis, run, seconds))
                for number_ in range(CLIENTS):
                    chooses = random.Random(rng.random())  # noqa: S311
                    group.create_task(_client(profile, run, recorder, schedule, chooses, f"c{number_}", old))
                for key in KEYS:
                    rotator = LoadClient(f"rotator of {key}", client, rng, recorder, LOAD)
                    group.create_task(_rotate(rotator, key, schedule))
        except ExceptionGroup as failed:
            raise failed.exceptions[0] from None
    run.disagreement = await asyncio.to_thread(world.observer.disagreement, AGREE_S)
    run.agreed = time.monotonic()
    for node in world.nodes:
        on_progress(f"decrypting {len(run.encrypted):,} ciphertexts at {node}")
        await _decrypt_all(
            replace(profile, pin_endpoints=True, endpoints={node: profile.endpoints[node]}), node, run, recorder
        )
    await read_final_state(profile, LOAD, recorder)
    await asyncio.to_thread(read_records, world.operator, world.nodes, recorder)
    return run


async def _prepare(operator: LoadClient, client: AsyncClient, stager: Caller) -> Encrypted:
    """Stages a version of one key and destroys one of another; returns a ciphertext of the destroyed version."""
    identifier = str(uuid.uuid4())

    async def stage() -> Answer:
        staged = await client.stage_version(STAGED, request_id=identifier)
        return {"version": staged.version, "replayed": staged.replayed}, staged.header

    ended = [await stager.until_known("stage", STAGED, {"request_id": identifier}, stage)]
    ended.append(await operator.encrypt(DESTROYED, OWN))
    await operator.rotate(DESTROYED)
    ended.append(await operator.change("destroy", DESTROYED, 1))
    if set(ended) != {Outcome.OK}:
        raise QkmsError(f"the keys could not be prepared: {', '.join(ended)}")
    await asyncio.sleep(MAX_STALENESS.total_seconds())
    return operator.encrypted[0]


async def _client(
    profile: Profile,
    run: RotationRun,
    recorder: Recorder,
    schedule: asyncio.Task[None],
    rng: random.Random,
    name: str,
    old: Encrypted,
) -> None:
    async with AsyncClient(profile) as client:
        one = LoadClient(name, client, rng, recorder, LOAD)
        while not schedule.done():
            await one.encrypt(rng.choice(LOAD.keys), rng.choices(LEVELS, SHARES)[0])
            if rng.random() < DECRYPTS_DESTROYED or not one.encrypted:
                await one.decrypt(old)
            else:
                await one.decrypt_any()
            await asyncio.sleep(PAUSE_S)
        run.encrypted += one.encrypted


async def _rotate(rotator: LoadClient, key: str, schedule: asyncio.Task[None]) -> None:
    while not schedule.done():
        begin = time.monotonic()
        await rotator.rotate(key)
        await asyncio.sleep(max(0.0, begin + ROTATE_EVERY_S - time.monotonic()))


def _follow_schedule(world: World, nemesis: Nemesis, run: RotationRun, seconds: float) -> None:
    """Returns when the load may end."""

    def probe() -> None:
        if missing := run.list_missing_events():
            raise NotYet("; ".join(missing))

    _disturb(world, nemesis, run, seconds)
    time.sleep(max(0.0, run.begun + seconds - time.monotonic()))
    with suppress(WaitExpired):  # the verdict names what is missing
        wait_for("the events of the load", probe, TIMEOUT_S, ROTATE_EVERY_S)


def _disturb(world: World, nemesis: Nemesis, run: RotationRun, seconds: float) -> None:
    """Creates a new root epoch, restarts a follower, and creates another epoch."""
    for share, what in ((0.2, "epoch"), (0.45, "restart"), (0.7, "epoch")):
        time.sleep(max(0.0, run.begun + share * seconds - time.monotonic()))
        begin = time.monotonic()
        if what == "epoch":
            nemesis.note(begin, f"root epoch {world.new_root_epoch()} is active")
            run.epochs += 1
        else:
            run.restarted = world.others(world.observer.wait_leader())[0]
            world.cluster.nodes[run.restarted].terminate()
            nemesis.note(begin, f"{run.restarted} has stopped")
            begin = time.monotonic()
            world.cluster.start_members([run.restarted])
            nemesis.note(begin, f"{run.restarted} runs again")


async def _decrypt_all(profile: Profile, node: str, run: RotationRun, recorder: Recorder) -> None:
    """Decrypts in batches; each position in a batch is a separate client in the history."""
    callers = [Caller(f"opener {place}@{node}", recorder, node) for place in range(AT_ONCE)]
    async with AsyncClient(profile) as client:
        for start in range(0, len(run.encrypted), AT_ONCE):
            chosen = run.encrypted[start : start + AT_ONCE]
            begin = time.monotonic()
            results = await client.batch([batch.decrypt(one.key, one.ciphertext) for one in chosen])
            for caller, one, result in zip(callers, chosen, results, strict=False):
                answered = result if isinstance(result, QkmsError) else (_plaintext(result), result.header)
                caller.note("decrypt", one.key, decrypt_arguments(one), begin, answered)


def _plaintext(result: Decrypted) -> dict[str, Value]:
    return {"fingerprint": fingerprint(result.plaintext)}
