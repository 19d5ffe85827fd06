"""Scenarios with faults of processes, disks, clocks, certificates and membership."""

import random
from collections.abc import Callable

from qkms_chaos.faults.kinds import (
    FOLLOWER,
    LEADER,
    Add,
    AnyFault,
    Clock,
    Disk,
    HealNetwork,
    Isolate,
    KeepDisk,
    Kill,
    KillAll,
    OldDisk,
    Pause,
    Remove,
    Reset,
    Revive,
)
from qkms_chaos.faults.random_faults import MAKERS, random_schedule
from qkms_chaos.faults.schedule import Step
from qkms_chaos.scenarios.scenario import NODES, FaultPlan, Finding, Scenario
from qkms_chaos.workload.faulted import FaultedRun
from qkms_chaos.workload.load import Load

YEARS_S = 10 * 365 * 86_400.0


def _killed_leader(rng: random.Random, seconds: float) -> FaultPlan:
    steps = []
    at = 2.0
    while at < seconds - 6.0:
        steps += [Step(round(at, 2), Kill(LEADER)), Step(round(at + rng.uniform(0.5, 2.0), 2), Revive())]
        at += rng.uniform(5.0, 7.0)
    return FaultPlan(steps, Load(rotate=60, selected=24))


def _once_per_round(run: FaultedRun) -> Finding:
    rounds = run.selection_rounds
    wrong = {key: count for key, count in run.selection_rotations.items() if count != rounds}
    breaches = [f"{key} was rotated {count} times by {rounds} request ids" for key, count in wrong.items()]
    return Finding(breaches, {"rotations of the selection": rounds})


def _kill_all(rng: random.Random, seconds: float) -> FaultPlan:
    few = {"node": {"raft": {"snapshot_after_entries": 300, "keep_entries": 50}}}
    steps = [
        Step(round(seconds * 0.3, 2), KillAll()),
        Step(round(seconds * 0.3 + 0.5, 2), Revive()),
        Step(round(seconds * 0.7, 2), KillAll()),
        Step(round(seconds * 0.7 + rng.uniform(0.1, 1.0), 2), Revive()),
    ]
    return FaultPlan(steps, Load(rotate=40), overrides=few)


def _reverted(rng: random.Random, seconds: float) -> FaultPlan:
    """Plans a run in which one node's disk is reverted while another node has missed entries.

    After all nodes are killed, only those two can reach each other at first. The node that has every entry returns
    later.
    """
    whole, away, reverted = rng.sample(NODES, 3)
    steps: list[tuple[float, AnyFault]] = [
        (0.1, KeepDisk(reverted)),
        (0.12, Revive()),
        (0.2, Kill(away)),
        (0.6, KillAll()),
        (0.61, OldDisk(reverted)),
        (0.62, Isolate(whole)),
        (0.63, Revive()),
        (0.8, HealNetwork()),
    ]
    return FaultPlan([Step(round(seconds * share, 2), fault) for share, fault in steps], Load(rotate=40))


def _disk(rule: str) -> Callable[[random.Random, float], FaultPlan]:
    def plan(rng: random.Random, seconds: float) -> FaultPlan:
        node = rng.choice(NODES)
        steps = [
            Step(2.0, Disk(node, (rule,))),
            Step(round(seconds * 0.5, 2), Disk(node)),
            Step(round(seconds * 0.5 + 0.1, 2), Revive()),
        ]
        return FaultPlan(steps, Load(rotate=40), disks=(node,))

    return plan


def _stopped(run: FaultedRun) -> Finding:
    """A node whose disk fails has stopped by the time the disk works again."""
    failed = [
        f.text.split()[3].rstrip(":") for f in run.happened if "the disk of" in f.text and "sound" not in f.text
    ]
    again = " ".join(f.text for f in run.happened if "started again" in f.text)
    return Finding([f"{node} kept running although its disk failed" for node in failed if node not in again])


def _clock(rng: random.Random, seconds: float) -> FaultPlan:
    steps = []
    at = 2.0
    while at < seconds - 3.0:
        node = rng.choice(NODES)
        offset = rng.choice((-YEARS_S, -3600.0, -30.0, 30.0, 3600.0, YEARS_S))
        steps += [Step(round(at, 2), Clock(node, offset)), Step(round(at + 2.0, 2), Clock(node, 0.0))]
        at += rng.uniform(3.0, 4.0)
    return FaultPlan(steps, clocks=NODES)


def _on_time(run: FaultedRun) -> Finding:
    """No wall clock changes the ledger's time, so nothing due in years has happened."""
    by_node = {node: " ".join(status.warnings) for node, status in run.statuses.items()}
    return Finding(
        [f"{node}: {warnings}" for node, warnings in by_node.items() if "the ledger's time" in warnings]
    )


def _certificates(rng: random.Random, seconds: float) -> FaultPlan:
    # Every node's certificate expires during the run; new connections need the renewed one.
    steps = [Step(round(at, 2), Reset()) for at in (seconds * 0.4, seconds * 0.6, seconds * 0.8)]
    return FaultPlan(steps, short_certificates=True)


def _members(rng: random.Random, seconds: float) -> FaultPlan:
    steps = [
        Step(2.0, Add("node-4")),
        Step(round(seconds * 0.4, 2), Pause(FOLLOWER)),
        Step(round(seconds * 0.4 + 1.5, 2), Revive()),
        Step(round(seconds * 0.6, 2), Remove(rng.choice(NODES[:2]))),
    ]
    return FaultPlan(steps, spares=1)


def _mixed(rng: random.Random, seconds: float) -> FaultPlan:
    steps = random_schedule(rng.randrange(1 << 32), NODES, seconds, list(MAKERS))
    return FaultPlan(steps, Load(keys=tuple(f"chaos-{n}" for n in range(1, 6)), staged=("chaos-5",), watchers=3))


SCENARIOS = {
    "leader-killed-mid-rotation": Scenario(
        "When the leader dies during rotations, each rotation takes effect once or not at all, and its caller "
        "learns which, or that the outcome is unknown. An interrupted rotation of many keys is finished by "
        "repeating it, and rotates none twice.",
        _killed_leader,
        _once_per_round,
        seconds=25.0,
    ),
    "kill-all-restart": Scenario(
        "After all nodes are killed at once, twice, every acknowledged write is still there.", _kill_all
    ),
    "old-disk": Scenario(
        "When a node's disk is reverted to an earlier image, no acknowledged write is lost.",
        _reverted,
        seconds=25.0,
    ),
    "disk-full": Scenario(
        "A node whose disk is full stops instead of losing writes, and rejoins once there is space.",
        _disk("write,allocate,truncate,create / 0 0 ENOSPC"),
        _stopped,
    ),
    "fsync-error": Scenario(
        "A node whose disk fails to sync stops instead of acknowledging writes, and comes back complete.",
        _disk("sync / 0 0 EIO"),
        _stopped,
    ),
    "clock-jump": Scenario(
        "A jump of the wall clock, even by years, changes no order, staleness bound, answer or due date.",
        _clock,
        _on_time,
    ),
    "certificate-rotation": Scenario(
        "Certificates that expire during the load are renewed in time, and no call fails because of them.",
        _certificates,
        seconds=25.0,
    ),
    "membership-under-load": Scenario(
        "While one node joins and another is removed under load, no acknowledged write is lost.",
        _members,
        seconds=25.0,
    ),
    "mixed": Scenario(
        "Random faults of every kind break none of the general invariants.", _mixed, seconds=60.0, any_faults=True
    ),
}
