"""Runs a scenario on a fresh cluster with its network, faults and load, and checks the result.

The folder of a run gets schedule.json, history.jsonl, report.html, run.json and the logs of every process.
"""

import random
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from pathlib import Path

from qkms.pki.development import Identity
from qkms_chaos.checking.history import Recorder
from qkms_chaos.checking.logs import check_logs
from qkms_chaos.faults.backends import NETWORKS, REFUSED
from qkms_chaos.faults.faulty_clock import FaultyClock
from qkms_chaos.faults.faulty_disk import CompilerMissing, FaultyDisk, build_shim
from qkms_chaos.faults.nemesis import Nemesis
from qkms_chaos.faults.network import Unsupported
from qkms_chaos.faults.schedule import Step, encode
from qkms_chaos.scenarios.report import REPORT, replay_command, report
from qkms_chaos.scenarios.saved import HISTORY, build_record, save
from qkms_chaos.scenarios.scenario import FaultPlan, Scenario
from qkms_chaos.scenarios.secrecy import plant, with_secrecy
from qkms_chaos.scenarios.verdict import Verdict, check_run
from qkms_chaos.scenarios.witness import check_witnesses
from qkms_chaos.workload.canaries import exported
from qkms_chaos.workload.faulted import FaultedRun, run_faulted
from qkms_dev.cluster.driver import Cluster
from qkms_dev.cluster.layout import Layout, open_layout
from qkms_dev.cluster.waits import OnProgress
from qkms_dev.cluster.world import world_of

SCHEDULE = "schedule.json"
CERTIFICATE_S = 16.0


@dataclass(frozen=True)
class RunRequest:
    """A run to carry out. `steps`: replaces the faults of the scenario's plan, to replay a run."""

    name: str
    scenario: Scenario
    seed: int
    seconds: float
    network: str
    steps: Sequence[Step] | None = None


def plan_faults(request: RunRequest) -> FaultPlan:
    """The plan of this request, always the same for equal requests."""
    plan = request.scenario.plan(random.Random(f"{request.name} {request.seed}"), request.seconds)  # noqa: S311
    if request.steps is not None:
        return replace(plan, steps=request.steps)
    refused = REFUSED[request.network] if request.scenario.any_faults else ()
    return replace(plan, steps=[step for step in plan.steps if not isinstance(step.fault, refused)])


def run_scenario(folder: Path, request: RunRequest, on_progress: OnProgress) -> tuple[FaultedRun, Verdict]:
    """Runs the scenario in a new `folder`.

    Raises Unsupported, WaitExpired, QkmsError and the errors of a cluster's start.
    """
    plan = plan_faults(request)
    since_s = time.time()
    folder.mkdir(parents=True, exist_ok=True)
    (folder / SCHEDULE).write_bytes(encode(plan.steps))
    layout = open_layout(folder / "cluster", spares=plan.spares, topology=plan.topology)
    disks = _disks(folder, layout, plan)
    clocks = {node: FaultyClock(folder / f"{node}.clock") for node in plan.clocks}
    with ExitStack() as stack:
        network = stack.enter_context(NETWORKS[request.network](layout))
        environment = {node: disk.environment for node, disk in disks.items()}
        environment |= {node: clock.environment for node, clock in clocks.items()}
        cluster = stack.enter_context(Cluster(layout, network, plan.overrides, environment))
        if plan.short_certificates:
            _shorten(cluster, network.host)
        cluster.start(on_progress)
        recorder = stack.enter_context(Recorder(folder / HISTORY))
        world = stack.enter_context(world_of(cluster))
        world.observer.wait_root(1)
        planted = plant(folder, layout, world)
        setters = {node: clock.set for node, clock in clocks.items()}
        nemesis = Nemesis(world, network, on_progress, disks, setters, request.seed, recorder)
        run = run_faulted(
            world, nemesis, plan.steps, request.seconds, plan.load, recorder, on_progress, plan.follow_root
        )
        now = stack.enter_context(world_of(cluster))
        planted.canaries.secrets |= exported(now, plan.load.keys)
        verdict = check_run(request.scenario, run, now)
    _report(folder, request, run, verdict)
    verdict = verdict.also(check_logs(layout.logs.iterdir(), plan.disks))
    if layout.witnesses:
        verdict = verdict.also(check_witnesses(layout))
    verdict = with_secrecy(verdict, folder, planted, layout.nodes, since_s)
    _report(folder, request, run, verdict)
    save(folder, build_record(request.name, request.seed, request.seconds, request.network, run, verdict))
    return run, verdict


def _report(folder: Path, request: RunRequest, run: FaultedRun, verdict: Verdict) -> None:
    replay = replay_command(request.name, request.seed, request.seconds, request.network)
    (folder / REPORT).write_text(report(request.name, request.scenario.promise, replay, run, verdict))


def _disks(folder: Path, layout: Layout, plan: FaultPlan) -> dict[str, FaultyDisk]:
    if not plan.disks:
        return {}
    try:
        shim = build_shim(folder)
    except CompilerMissing as error:
        raise Unsupported(str(error)) from error
    for node in plan.disks:
        layout.home(node).mkdir(parents=True, exist_ok=True, mode=0o700)
    return {node: FaultyDisk(shim, layout.home(node).absolute() / "data") for node in plan.disks}


def _shorten(cluster: Cluster, host: Callable[[str], str]) -> None:
    now = datetime.now(UTC)
    for node in cluster.nodes:
        cluster.authority.issue(
            Identity("node", node),
            not_before=now,
            not_after=now + timedelta(seconds=CERTIFICATE_S),
            addresses=tuple(dict.fromkeys(("127.0.0.1", host(node)))),
        )
