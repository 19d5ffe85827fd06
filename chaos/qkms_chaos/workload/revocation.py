"""Revocation during a partition: an isolated node stops using a revoked version within the key's bound.

One node is cut off, a version is disabled through the others, and a client that knows only the isolated node
continues to encrypt and decrypt there. Its last successful use must begin no later than the key's `max_staleness`
after the acknowledged revocation. Clients and cluster share a machine, so all times come from one clock. The
history records everything for the checkers.
"""

import asyncio
import random
import time
from collections.abc import Sequence
from dataclasses import dataclass, replace
from datetime import timedelta

from qkms_chaos.checking.history import Op, Outcome, Recorder
from qkms_chaos.checking.uses import revoked
from qkms_chaos.faults.kinds import HealNetwork, Isolate
from qkms_chaos.faults.nemesis import Nemesis
from qkms_chaos.workload.clients import create_keys, read_final_state
from qkms_chaos.workload.load import OWN, Load
from qkms_chaos.workload.load_client import LoadClient
from qkms_chaos.workload.records import read_records
from qkms_client import AsyncClient, QkmsError, load_profile
from qkms_dev.cluster.waits import POLL_S, OnProgress, WaitExpired, patient
from qkms_dev.cluster.world import World

KEY = "revoked-under-partition"
ATTEMPT_S = 1.0
EXTRA_PROBING_S = 2.0
HEAL_TIMEOUT_S = 20.0


@dataclass
class RevocationRun:
    """The results of a run.

    `disagreement`: the reason why the nodes did not reach the same state; empty if they did.

    Times are monotonic.
    """

    ops: Sequence[Op]
    max_staleness_s: float
    cut_off: str = ""
    refused_with: str = ""
    after_healing: str = ""
    disagreement: str = ""
    begun: float = 0.0
    agreed: float = 0.0

    @property
    def last_use_s(self) -> float:
        """Seconds from the acknowledged revocation to the start of the last use; negative if there was none after
        it.
        """
        done = [op for op in self.ops if op.outcome is Outcome.OK]
        [end] = [op.end for op in done if op.call == "disable" and op.end is not None]
        return max(op.start for op in done if op.call in ("encrypt", "decrypt")) - end

    def breaches(self) -> list[str]:
        """See uses.revoked."""
        return revoked(self.ops, self.max_staleness_s)


async def revocation_under_partition(
    world: World,
    nemesis: Nemesis,
    recorder: Recorder,
    max_staleness_s: float,
    on_progress: OnProgress,
    seed: int,
) -> RevocationRun:
    """Runs the scenario. Raises QkmsError or WaitExpired when the cluster does not do what the run requires."""
    run = RevocationRun(recorder.ops, max_staleness_s)
    load = Load(keys=(KEY,), max_staleness=timedelta(seconds=max_staleness_s))
    known = load_profile(world.cluster.layout.service_profile("payments"))
    profile = replace(known, timeout_s=patient(known.timeout_s))
    node = run.cut_off = world.others(world.observer.wait_leader())[-1]
    majority = {other: profile.endpoints[other] for other in world.others(node)}
    alone = replace(
        profile,
        endpoints={node: profile.endpoints[node]},
        pin_endpoints=True,
        timeout_s=ATTEMPT_S,
        attempt_timeout_s=ATTEMPT_S,
    )
    await create_keys(profile, load, recorder)
    world.observer.wait_agreement()
    rng = random.Random(seed)  # noqa: S311
    async with (
        AsyncClient(replace(profile, pin_endpoints=True, endpoints=majority)) as outside,
        AsyncClient(alone) as inside,
    ):
        operator = LoadClient("operator", outside, rng, recorder, load)
        user = LoadClient(f"c0@{node}", inside, rng, recorder, load, node)
        run.begun = time.monotonic()
        await _until(user, run, "the node to use the key", "")
        nemesis.inject(Isolate(node))
        if await operator.change("disable", KEY, 1) is not Outcome.OK:
            raise QkmsError(f"keys/{KEY} version 1 could not be disabled: {run.ops[-1]}")
        since = time.monotonic()
        on_progress("the version is disabled")
        while time.monotonic() < since + max_staleness_s + EXTRA_PROBING_S:
            await user.encrypt(KEY, OWN)
            await user.decrypt_any()
        run.refused_with = run.ops[-1].reason
        nemesis.inject(HealNetwork())
        run.after_healing = await _until(user, run, "the node to know of the revocation", "VERSION_DISABLED")
    run.disagreement = world.observer.disagreement(HEAL_TIMEOUT_S)
    run.agreed = time.monotonic()
    await read_final_state(profile, load, recorder)
    read_records(world.operator, world.nodes, recorder)
    return run


async def _until(user: LoadClient, run: RevocationRun, what: str, reason: str) -> str:
    """Encrypts until the refusal has this reason; "" waits for a success. Raises WaitExpired."""
    allowed = patient(HEAL_TIMEOUT_S)
    deadline = time.monotonic() + allowed
    while time.monotonic() < deadline:
        await user.encrypt(KEY, OWN)
        if run.ops[-1].reason == reason:
            return reason
        await asyncio.sleep(POLL_S)
    raise WaitExpired(f"waited {allowed:g} s for {what}; last seen: {run.ops[-1]}")
