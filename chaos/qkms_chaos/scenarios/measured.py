"""Scenarios with loads of their own, for measurements that the general load cannot provide; see `workload`.

`rotation-under-load` and `revocation-under-partition` get the general checks, except those of watches.
`northbound-once` checks the keys delivered to encryptors. `backlog-catch-up` only measures, with one trial per ten
seconds of its length. `overload` times the calls of other principals while one overloads the cluster.
"""

import time
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from math import inf
from pathlib import Path

from qkms_chaos.checking.history import Recorder
from qkms_chaos.checking.invariants import CheckResult
from qkms_chaos.checking.logs import check_logs
from qkms_chaos.faults.backends import NETWORKS
from qkms_chaos.faults.nemesis import Nemesis
from qkms_chaos.scenarios.report import REPORT, replay_command, report
from qkms_chaos.scenarios.saved import HISTORY
from qkms_chaos.scenarios.secrecy import plant, with_secrecy
from qkms_chaos.scenarios.verdict import (
    PROMISE,
    Verdict,
    check_audit_files,
    check_faults_injected,
    check_history_of_run,
    count_changes,
    outcomes,
)
from qkms_chaos.workload.backlog import backlog_trials
from qkms_chaos.workload.event_loop import run_and_drain
from qkms_chaos.workload.faulted import FaultedRun
from qkms_chaos.workload.kill_schedule import killed_members, plan_kills
from qkms_chaos.workload.northbound import northbound_once
from qkms_chaos.workload.overload import overload
from qkms_chaos.workload.revocation import revocation_under_partition
from qkms_chaos.workload.rotation import CLIENTS, LOAD, rotation_under_load
from qkms_dev.cluster.driver import Cluster
from qkms_dev.cluster.layout import open_layout
from qkms_dev.cluster.waits import OnProgress
from qkms_dev.cluster.world import World, world_of

MAX_STALENESS_S = 3.0
KEYS_PER_S = 10_000 / 60
"""Sized so that a run of the default length has 10,000 keys even on a slow machine."""
TRIAL_S = 10.0
"""One backlog trial per this many seconds of a run's length, however long the trial takes."""


@dataclass(frozen=True)
class RunContext:
    """The environment of a run. `seconds`: its length. `on_progress` receives progress notes."""

    world: World
    nemesis: Nemesis
    recorder: Recorder
    seconds: float
    seed: int
    on_progress: OnProgress


@dataclass(frozen=True)
class Measured:
    """A promise, and a run that tries to break it."""

    promise: str
    run: Callable[[RunContext], tuple[FaultedRun, Verdict]]
    seconds: float = 60.0


def run_measured(
    folder: Path, name: str, seed: int, seconds: float, network: str, on_progress: OnProgress
) -> Verdict:
    """Runs the scenario on a fresh cluster in `folder` and writes a report.

    Raises Unsupported and the run's errors.
    """
    scenario = SCENARIOS[name]
    layout = open_layout(folder / "cluster")
    since_s = time.time()
    with NETWORKS[network](layout) as net, Cluster(layout, net) as cluster:
        cluster.start(on_progress)
        with world_of(cluster) as world:
            world.observer.wait_root(1)
            planted = plant(folder, layout, world)
            nemesis = Nemesis(world, net, on_progress, seed=seed)
            with Recorder(folder / HISTORY) as recorder:
                run, verdict = scenario.run(RunContext(world, nemesis, recorder, seconds, seed, on_progress))
            verdict = Verdict(verdict.judgements, {**verdict.figures, **count_changes(world)})
    verdict = verdict.also(check_logs(layout.logs.iterdir()))
    verdict = with_secrecy(verdict, folder, planted, layout.nodes, since_s)
    (folder / REPORT).write_text(
        report(name, scenario.promise, replay_command(name, seed, seconds, network), run, verdict)
    )
    return verdict


def _rotation(on: RunContext) -> tuple[FaultedRun, Verdict]:
    run = run_and_drain(
        rotation_under_load(on.world, on.nemesis, on.recorder, on.seconds, on.on_progress, on.seed)
    )
    on.on_progress(f"checking {len(run.ops):,} operations")
    figures: dict[str, object] = {
        "clients": CLIENTS,
        "seconds": on.seconds,
        "rotations": run.rotations,
        "root epochs": run.epochs,
        "restarted": run.restarted,
        "ciphertexts": len(run.encrypted),
    }
    happened = on.nemesis.happened
    bound_s = LOAD.max_staleness.total_seconds()
    breaches = [*run.breaches(), *run.list_missing_events()]
    found = check_history_of_run(breaches, happened, run.disagreement, run.ops, bound_s, on.world)
    return _course(on, run.begun, run.agreed), Verdict(found, figures | outcomes(run.ops))


def _revocation(on: RunContext) -> tuple[FaultedRun, Verdict]:
    run = run_and_drain(
        revocation_under_partition(on.world, on.nemesis, on.recorder, MAX_STALENESS_S, on.on_progress, on.seed)
    )
    figures: dict[str, object] = {
        "cut off": run.cut_off,
        "max_staleness_s": run.max_staleness_s,
        "last use after the revocation, s": round(run.last_use_s, 3),
        "refused with": run.refused_with,
        "after healing": run.after_healing,
    }
    happened = on.nemesis.happened
    bound_s = run.max_staleness_s
    found = check_history_of_run(run.breaches(), happened, run.disagreement, run.ops, bound_s, on.world)
    return _course(on, run.begun, run.agreed), Verdict(found, figures | outcomes(run.ops))


def _northbound(on: RunContext) -> tuple[FaultedRun, Verdict]:
    turns = plan_kills(on.seed, on.world.nodes, on.seconds)
    min_keys = round(on.seconds * KEYS_PER_S)
    run = run_and_drain(
        northbound_once(on.world, on.nemesis, on.recorder, turns, on.seconds, min_keys, on.on_progress, on.seed)
    )
    figures: dict[str, object] = {
        "seconds": on.seconds,
        "keys drawn": len(run.given("draw")),
        "keys collected": len(run.given("collect")),
        "keys reported as perhaps consumed": len(run.reported),
        "killed, times": dict(sorted(Counter(killed_members(run.happened)).items())),
        "root epochs that came into use": len(run.epochs),
    }
    counts = Counter(f"{one.kind} {one.status}{' ' + one.reason if one.reason else ''}" for one in run.attempts)
    found = [
        CheckResult(PROMISE, run.breaches()),
        check_faults_injected(run.happened),
        check_audit_files(on.world),
    ]
    course = _course(on, run.begun, run.agreed)
    return course, Verdict(found, figures | dict(sorted(counts.items())))


def _backlog(on: RunContext) -> tuple[FaultedRun, Verdict]:
    run = backlog_trials(on.world, on.nemesis, on.recorder, max(2, round(on.seconds / TRIAL_S)), on.on_progress)
    trials = run.trials
    waits = {
        part: [one.first_write_s for one in trials if one.part == part] for part in ("the leader", "a follower")
    }
    figures: dict[str, object] = {
        "trials": len(trials),
        "backlog, bytes at least": min(one.backlog_bytes for one in trials),
        **{f"first write after the cut of {part}, s": spread(times) for part, times in waits.items()},
        "first write after the cut, s": spread([one.first_write_s for one in trials]),
        "one state after healing, s": spread([one.caught_up_s for one in trials]),
    }
    promise = CheckResult(PROMISE, [breach for one in trials for breach in one.breaches()])
    return _course(on, run.begun, run.ended), Verdict(
        [promise, check_faults_injected(on.nemesis.happened)], figures
    )


def _overload(on: RunContext) -> tuple[FaultedRun, Verdict]:
    begun = time.monotonic()
    run = run_and_drain(overload(on.world, on.recorder, on.seconds, on.on_progress))
    on.world.observer.wait_agreement()
    figures: dict[str, object] = {
        "capacity, keys per second": round(run.capacity),
        "overloaded, keys per second": round(run.surge.per_s),
        "created": run.surge.succeeded,
        "refused": run.surge.refused,
        "outcome unknown": run.surge.unknown,
        **{f"{name}, longest, s": round(took, 2) for name, took in run.find_longest().items()},
    }
    found = [CheckResult(PROMISE, run.breaches()), check_audit_files(on.world)]
    return _course(on, begun, time.monotonic()), Verdict(found, figures)


def _course(on: RunContext, begun: float, agreed: float) -> FaultedRun:
    """Describes the run for the report; any work after the nodes agreed ends now."""
    return FaultedRun(on.recorder.ops, on.nemesis.happened, begun, agreed, agreed, time.monotonic())


def spread(times: Sequence[float | None]) -> str:
    """Median, 95th percentile and maximum in seconds; None counts as infinite."""
    found = sorted(inf if one is None else one for one in times)
    if not found:
        return "none"
    middle, late = found[len(found) // 2], found[min(len(found) - 1, int(0.95 * len(found)))]
    return f"p50 {middle:.2f}, p95 {late:.2f}, max {found[-1]:.2f}"


SCENARIOS = {
    "rotation-under-load": Measured(
        "While keys rotate, root epochs change and a node restarts, no decryption fails "
        "and no staged or destroyed version is used.",
        _rotation,
    ),
    "revocation-under-partition": Measured(
        "Once a key's max_staleness has passed, no node uses its revoked version any more, not even a node that "
        "is cut off.",
        _revocation,
    ),
    "backlog-catch-up": Measured(
        "Whichever node is cut off, writes are accepted within 2 s. A node with a backlog of 10 MB has caught up "
        "within 5 s of healing.",
        _backlog,
        2 * TRIAL_S,
    ),
    "northbound-once": Measured(
        "While nodes and KMEs are killed and root epochs change, no encryptor gets a key_ID twice, both ends get "
        "equal keys, and keys are missing only where an answer was lost.",
        _northbound,
    ),
    "overload": Measured(
        "While one service creates keys at three times the cluster's capacity, the cluster keeps 70% of its rate, "
        "most failures are definite, and the calls of other principals take under 2 s.",
        _overload,
        30.0,
    ),
}
