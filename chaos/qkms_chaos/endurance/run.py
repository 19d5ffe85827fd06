"""Runs the clients and the mishaps against a deployment, and gives the verdict.

The run fails if a process ends, a log or a response shows an internal error, or a kind of client is not served at
the end. It also fails if descriptors, tasks or threads remain after the clients have left, or if `growth.py` finds
a leak.

In the second half, the activities that add records or fill caches rest. Memory must then level off, so a small
leak cannot hide behind the ledger's growth.

Threads count only at rest. grpcio adds one whenever all are busy, as in a burst of handshakes, and ends one only
after 20 idle seconds.
"""

import asyncio
import gc
import random
import time
from dataclasses import dataclass, replace
from pathlib import Path

from qkms_chaos.checking.invariants import CheckResult
from qkms_chaos.checking.logs import check_logs
from qkms_chaos.endurance.deployment import Deployment, deploy
from qkms_chaos.endurance.growth import Sample, find_leaks, find_leftovers
from qkms_chaos.endurance.mishaps import Mishaps
from qkms_chaos.endurance.outcomes import Activity, Outcomes
from qkms_chaos.endurance.protocol_clients import ProtocolClients
from qkms_chaos.endurance.samples import take_samples
from qkms_chaos.endurance.sdk_clients import SdkClients
from qkms_chaos.scenarios.verdict import ONE_STATE, Verdict, check_audit_files
from qkms_chaos.workload.event_loop import run_and_drain
from qkms_client import AsyncClient, Client, load_profile
from qkms_dev.cluster.process import ProcessDied
from qkms_dev.cluster.waits import NotYet, OnProgress, WaitExpired, patient, wait_for

SAMPLE_S = 3.0
PROGRESS_S = 60.0
SETTLE_S = 15.0
REST_S = 60.0
VERIFY_S = 120.0
TURNOVERS = {
    "root rotations": "root.activated",
    "key rotations": "key.rotated",
    "snapshots": "consensus.snapshot_taken",
    "backups": "backup.saved",
    "keys of the agents": "installed",
}
"""The log events that show what has turned over during a run."""


@dataclass(frozen=True)
class Endurance:
    """The scenario's entry in `qkms-chaos list`."""

    promise: str = (
        "During long, ordinary use with pauses and abandoned calls, "
        "no process ends, leaks or has an internal error."
    )
    seconds: float = 60.0


def run_endurance(folder: Path, seed: int, seconds: float, on_progress: OnProgress) -> Verdict:
    """Runs the scenario on a fresh cluster in `folder`. It ends early if a process does."""
    with deploy(folder / "cluster", on_progress) as deployment:
        run = _Run(deployment, seed, on_progress)
        ended = []
        checks = []
        try:
            checks.append(run_and_drain(run.apply_load(seconds)))
            checks += run.check_at_rest()
        except (ProcessDied, WaitExpired) as error:
            ended.append(str(error))
    checks += [
        CheckResult("no process ends or hangs", ended),
        CheckResult("no call gets an internal error or a wrong result", sorted(run.outcomes.breaches)),
        check_logs(process.log for process in deployment.processes),
    ]
    return Verdict(checks, run.list_figures())


class _Run:
    def __init__(self, deployment: Deployment, seed: int, on_progress: OnProgress) -> None:
        self._deployment = deployment
        self._on_progress = on_progress
        self._rng = random.Random(seed)  # noqa: S311
        self._first = self._last = take_samples(deployment)
        self._halves: tuple[list[dict[str, Sample]], ...] = [], []
        self._deleted_keys = 0
        self.outcomes = Outcomes(self._rng)

    async def apply_load(self, seconds: float) -> CheckResult:
        """Runs all activities for `seconds`, and then checks that each kind of client is served."""
        deployment = self._deployment
        async with AsyncClient(load_profile(deployment.layout.service_profile("payments"))) as service:
            sdk = SdkClients(deployment, service, self._rng)
            clients = sdk.list_activities()
            clients += ProtocolClients(deployment, self._rng).list_activities()
            mishaps = Mishaps(deployment, self._rng).list_activities()
            halfway, end = asyncio.Event(), asyncio.Event()
            running = asyncio.gather(
                *(self.outcomes.repeat(each, halfway if each.adds_state else end) for each in clients + mishaps)
            )
            try:
                await self._sample_for(seconds, halfway)
            finally:
                halfway.set()
                end.set()
                await running
            failures = await asyncio.gather(*map(self._wait_until_served, clients))
        self._deleted_keys = sdk.deleted_keys
        return CheckResult("every kind of client is served at the end", list(filter(None, failures)))

    async def _sample_for(self, seconds: float, halfway: asyncio.Event) -> None:
        begun_s = time.monotonic()
        progress_s = 0.0
        while (elapsed_s := time.monotonic() - begun_s) < seconds:
            if elapsed_s >= progress_s:
                progress_s += PROGRESS_S
                done = sum(counts.total() for counts in self.outcomes.counts.values())
                self._on_progress(f"{elapsed_s:.0f} of {seconds:.0f} s, {done:,} activities")
            if elapsed_s >= seconds / 2:
                halfway.set()
            await asyncio.sleep(SAMPLE_S)
            self._last = await asyncio.to_thread(take_samples, self._deployment)
            self._halves[halfway.is_set()].append(self._last)

    async def _wait_until_served(self, activity: Activity) -> str:
        end_s = time.monotonic() + patient(SETTLE_S)
        while (outcome := await self.outcomes.attempt(activity)) != "ok":
            if time.monotonic() > end_s:
                return f"{activity.name}: {outcome}"
            await asyncio.sleep(activity.pause_s)
        return ""

    def check_at_rest(self) -> list[CheckResult]:
        """Checks the cluster after the clients have left."""
        first = self._first
        leaks = [
            f"{name}: {leak}"
            for is_steady, half in enumerate(self._halves)
            for name in first
            for leak in find_leaks([each[name] for each in half], is_steady=bool(is_steady))
        ]

        def require_rest() -> None:
            gc.collect()  # closes the sockets that abandoned clients have left
            self._last = last = take_samples(self._deployment)
            if left := [f"{name}: {each}" for name in first for each in find_leftovers(first[name], last[name])]:
                raise NotYet("; ".join(left))

        try:
            wait_for("the processes to release what the clients have left", require_rest, REST_S, poll_s=1.0)
        except WaitExpired as error:
            leaks.append(str(error))
        world = self._deployment.world
        disagreement = world.observer.disagreement(SETTLE_S)
        # The run's audit files are tiny, so one part of a verification opens dozens of them.
        with Client(replace(world.operator.profile, timeout_s=VERIFY_S, attempt_timeout_s=VERIFY_S)) as operator:
            audit = check_audit_files(replace(world, operator=operator))
        return [
            CheckResult("no process leaks", leaks),
            CheckResult(ONE_STATE, [disagreement] if disagreement else []),
            audit,
        ]

    def list_figures(self) -> dict[str, object]:
        """Returns what has turned over, each process's first and last sample, and the activities' outcomes."""
        logged = self._deployment.world.logged()
        return {
            **{name: logged.count(f'"event": "{event}"') for name, event in TURNOVERS.items()},
            "deleted keys": self._deleted_keys,
            **{name: _compare(first, self._last[name]) for name, first in self._first.items()},
            **{name: dict(counts.most_common()) for name, counts in sorted(self.outcomes.counts.items())},
        }


def _compare(first: Sample, last: Sample) -> str:
    return ", ".join(f"{name} {first[name]:.0f} to {last[name]:.0f}" for name in first)
