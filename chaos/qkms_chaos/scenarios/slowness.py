"""Scenarios in which nothing fails, but disks or processors are slow. The nodes keep their default timers."""

import math
import random

from qkms_chaos.checking.history import Outcome
from qkms_chaos.faults.kinds import Disk, Pause, Revive
from qkms_chaos.faults.schedule import Step
from qkms_chaos.scenarios.scenario import NODES, FaultPlan, Finding, Scenario
from qkms_chaos.workload.faulted import FaultedRun
from qkms_chaos.workload.load import Load

LOAD = Load(bound=0, timeout_s=10.0)
ELECTIONS_PER_MINUTE = 2
_CONFLICTS = ("VERSION_CONFLICT", "VERSION_DISABLED", "ILLEGAL_TRANSITION")
"""Refusals that the clients cause for each other."""


def _slow_disks(rng: random.Random, seconds: float) -> FaultPlan:
    """Slows the disks of two nodes, and later those of all three, to a second for each sync."""
    first = (f"sync / 0 0 WAIT{rng.choice((300, 600, 1000))}",)
    steps = [Step(round(seconds * 0.05, 2), Disk(node, first)) for node in rng.sample(NODES, 2)]
    steps += [Step(round(seconds * 0.5, 2), Disk(node, ("sync / 0 0 WAIT1000",))) for node in NODES]
    return FaultPlan(steps, LOAD, disks=NODES)


def _starved_nodes(rng: random.Random, seconds: float) -> FaultPlan:
    steps = []
    at = 2.0
    while at < seconds - 1.0:
        steps += [Step(round(at, 2), Pause(node)) for node in rng.sample(NODES, rng.randint(1, 3))]
        at += rng.uniform(0.1, 0.5)
        steps.append(Step(round(at, 2), Revive()))
        at += rng.uniform(0.1, 0.7)
    return FaultPlan(steps, LOAD)


def _check_steady(run: FaultedRun) -> Finding:
    """No call has failed, and elections were rare."""
    failed = [op for op in run.ops if op.outcome is not Outcome.OK and op.reason not in _CONFLICTS]
    breaches = [f"a call failed: {op}" for op in failed]
    elections = max(status.term for status in run.statuses.values()) - run.first_term
    if elections > ELECTIONS_PER_MINUTE * math.ceil((run.healed - run.begun) / 60):
        breaches.append(f"there were {elections} elections in {run.healed - run.begun:.0f} s")
    return Finding(breaches, {"elections": elections})


SCENARIOS = {
    "slow-disks": Scenario(
        "While each sync takes up to a second, every call succeeds within ten seconds, and there are at most two "
        "elections a minute.",
        _slow_disks,
        _check_steady,
        seconds=45.0,
    ),
    "starved-nodes": Scenario(
        "While nodes stand still again and again for up to half a second, every call succeeds within ten "
        "seconds, and there are at most two elections a minute.",
        _starved_nodes,
        _check_steady,
        seconds=45.0,
    ),
}
