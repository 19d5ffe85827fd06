"""Network scenarios: partitions of every shape, lost replies, slow links."""

import random
from itertools import pairwise

from qkms_chaos.checking.history import Outcome
from qkms_chaos.faults.kinds import (
    FOLLOWER,
    LEADER,
    AnyFault,
    Halves,
    HealNetwork,
    Isolate,
    Limit,
    LoseReplies,
    OneWay,
)
from qkms_chaos.faults.schedule import Step
from qkms_chaos.scenarios.phases import ALONE
from qkms_chaos.scenarios.scenario import NODES, FaultPlan, Finding, Scenario, during
from qkms_chaos.workload.clients import TIMEOUT_S
from qkms_chaos.workload.faulted import FaultedRun
from qkms_chaos.workload.load import Load

WRITES = frozenset({"rotate", "disable", "enable"})
ANSWERED_S = TIMEOUT_S + 1.0
"""Maximum time until a client gets an answer: its own time limit plus a margin for a busy machine."""
WRITABLE_S = 2.0
LONG_REIGN = {"leader_fallback_ms": 3_000}
"""How long an isolated leader considers itself the leader, to give the scenario time to test it."""
LEARNS_S = 1.0
"""Time after which an isolated leader has stepped down."""


def turns(rng: random.Random, seconds: float, lasts: tuple[float, float], *faults: AnyFault) -> list[Step]:
    """Injects the faults in turn, each for a duration within `lasts`, until the time is over."""
    steps = []
    at = 2.0
    number = 0
    while at + lasts[1] < seconds - 1.0:
        length = rng.uniform(*lasts)
        steps.append(Step(round(at, 2), faults[number % len(faults)]))
        steps.append(Step(round(at + length, 2), HealNetwork()))
        at += length + rng.uniform(1.0, 2.5)
        number += 1
    return steps


def _split(rng: random.Random, seconds: float) -> FaultPlan:
    sides = [Halves((node,)) for node in rng.sample(NODES, 3)]
    return FaultPlan(
        turns(rng, seconds, (3.0, 6.0), Isolate(LEADER), *sides), overrides={"node": {"raft": LONG_REIGN}}
    )


def _minority_writes_nothing(run: FaultedRun) -> Finding:
    """No isolated node acknowledges a write, and the other nodes soon accept writes."""
    breaches: list[str] = []
    waits: list[float] = []
    for fault, after in pairwise([*run.happened, None]):
        alone = ALONE.match(fault.text) if fault is not None and not fault.problem else None
        if fault is None or alone is None:
            continue
        node = alone["node"]
        begin = fault.end
        end = after.begin if after is not None else run.healed
        writes = [op for op in run.ops if op.call in WRITES and op.start >= begin and op.end and op.end <= end]
        bound = [op for op in writes if op.process.endswith(f"@{node}") and op.start > begin + LEARNS_S]
        breaches += [f"{node} was isolated but acknowledged: {op}" for op in bound if op.outcome is Outcome.OK]
        accepted = [op.end for op in writes if op.outcome is Outcome.OK and op.end is not None]
        if accepted:
            waits.append(min(accepted) - begin)
        if end - begin > WRITABLE_S and (not accepted or min(accepted) - begin > WRITABLE_S):
            breaches.append(f"no write was accepted within {WRITABLE_S:g} s of: {fault.text}")
    figures = {"partitions": len(waits), "first write after, s": [round(wait, 2) for wait in waits]}
    return Finding(breaches, figures)


def _minority_reads(rng: random.Random, seconds: float) -> FaultPlan:
    soon = {"node": {"raft": {"barrier_timeout_ms": 300, **LONG_REIGN}}}
    steps = turns(rng, seconds, (5.0, 7.0), Isolate(LEADER), *(Isolate(node) for node in rng.sample(NODES, 2)))
    return FaultPlan(steps, Load(bound=4), overrides=soon)


def _labelled(run: FaultedRun) -> Finding:
    """An isolated node refuses linearizable reads in time and bounded ones once too old, but serves stale ones."""
    breaches: list[str] = []
    counts = {"refused linearizable": 0, "refused bounded": 0, "served stale": 0}
    for op in during(run, run.ops, "is cut off", margin_s=LEARNS_S):
        fault = max((f for f in run.happened if f.begin <= op.start), key=lambda f: f.begin)
        if op.call != "get" or not op.process.endswith(f"@{fault.text.split()[0]}"):
            continue
        level = str(op.args.get("level"))
        if level == "stale_ok":
            counts["served stale"] += op.outcome is Outcome.OK
            if op.outcome is not Outcome.OK:
                breaches.append(f"a STALE_OK read was not served: {op}")
            elif op.answer.get("staleness_ms") is None:
                breaches.append(f"a stale answer has no age: {op}")
            continue
        old = level == "linearizable" or op.start > fault.end + LEARNS_S + 1.0
        if op.outcome is Outcome.OK and old:
            breaches.append(f"an isolated node answered a {level} read: {op}")
        elif op.end is not None and op.end - op.start > ANSWERED_S:
            breaches.append(f"not refused in time: {op}")
        if op.outcome is Outcome.REFUSED:
            counts[f"refused {level}"] += 1
    return Finding(breaches, counts)


def _lost_replies(rng: random.Random, seconds: float) -> FaultPlan:
    steps = turns(rng, seconds, (1.0, 2.0), *(LoseReplies(node) for node in (LEADER, *rng.sample(NODES, 3))))
    return FaultPlan(steps, Load(keys=("chaos-1",), roaming=8, bound=1, rotate=40))


def _one_way(rng: random.Random, seconds: float) -> FaultPlan:
    return FaultPlan(turns(rng, seconds, (2.0, 5.0), OneWay(LEADER), OneWay(FOLLOWER)))


def _flapping(rng: random.Random, seconds: float) -> FaultPlan:
    return FaultPlan(turns(rng, seconds, (0.2, 0.8), Isolate(LEADER), Isolate(rng.choice(NODES))))


def _backlog(rng: random.Random, seconds: float) -> FaultPlan:
    slow = rng.choice(NODES)
    steps = [Step(1.0, Limit(slow, 8)), Step(round(seconds - 4.0, 2), HealNetwork())]
    few = {"node": {"raft": {"snapshot_after_entries": 200, "keep_entries": 50}}}
    return FaultPlan(steps, Load(rotate=40), overrides=few)


def _staging(rng: random.Random, seconds: float) -> FaultPlan:
    keys = Load().keys
    steps = turns(rng, seconds, (2.0, 4.0), *(Isolate(node) for node in (LEADER, *rng.sample(NODES, 3))))
    return FaultPlan(
        steps, Load(keys=(*keys, "chaos-staged-1", "chaos-staged-2"), staged=("chaos-staged-1", "chaos-staged-2"))
    )


def _staged_and_activated(run: FaultedRun) -> Finding:
    """Has no checks beyond those of every run; counts the attempts."""
    activations = [op for op in run.ops if op.call == "activate"]
    counts = {
        "versions staged": sum(op.call == "stage" and op.outcome is Outcome.OK for op in run.ops),
        "activated": sum(op.outcome is Outcome.OK for op in activations),
        "refused for want of validation": sum(op.reason == "VERSION_NOT_VALIDATED" for op in activations),
    }
    return Finding([], counts)


def _deposed(rng: random.Random, seconds: float) -> FaultPlan:
    few = {"node": {"raft": {"snapshot_after_entries": 60, "keep_entries": 5, **LONG_REIGN}}}
    return FaultPlan(turns(rng, seconds, (4.0, 7.0), Isolate(LEADER)), Load(rotate=40), overrides=few)


SCENARIOS = {
    "split-brain-writes": Scenario(
        "In a network split in two, only the majority side acknowledges writes, within two seconds, and no "
        "acknowledged write is lost.",
        _split,
        _minority_writes_nothing,
        30.0,
    ),
    "minority-reads": Scenario(
        "An isolated node refuses linearizable reads in bounded time, and bounded ones once its state is too old; "
        "it labels stale answers with their age.",
        _minority_reads,
        _labelled,
        30.0,
    ),
    "rotate-lost-reply": Scenario(
        "A rotation whose reply is lost takes effect only once, however often it is repeated.", _lost_replies
    ),
    "one-way-cut": Scenario(
        "A node that the others cannot hear neither blocks them nor acknowledges writes that they lack.",
        _one_way,
        _minority_writes_nothing,
        25.0,
    ),
    "flapping-link": Scenario(
        "A flapping link loses no acknowledged write, and the nodes reach the same state.", _flapping
    ),
    "slow-follower-backlog": Scenario(
        "A follower behind a slow link does not block the others, and catches up once the link recovers.",
        _backlog,
    ),
    "staging-under-partition": Scenario(
        "Whichever node is cut off, no staged version is used before a quorum has opened it and it has been "
        "validated and activated.",
        _staging,
        _staged_and_activated,
        30.0,
    ),
    "deposed-leader-snapshot": Scenario(
        "A leader that was cut off while the others compacted their log takes over their state and drops its "
        "unacknowledged writes.",
        _deposed,
        _minority_writes_nothing,
        25.0,
    ),
}
