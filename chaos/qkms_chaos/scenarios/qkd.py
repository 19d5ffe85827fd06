"""Scenarios with faults of the QKD network: cut links, KMEs that are down or faulty, an eavesdropper."""

import random
from collections import Counter

from qkms_chaos.checking.history import CHANGES, Outcome
from qkms_chaos.faults.kinds import FOLLOWER, LEADER, AskRoot, HonestKmes, KillKme, KmeLies, QuantumFault, Revive
from qkms_chaos.faults.random_faults import LIES
from qkms_chaos.faults.schedule import Step
from qkms_chaos.scenarios.scenario import NODES, FaultPlan, Finding, Scenario
from qkms_chaos.workload.faulted import FaultedRun
from qkms_chaos.workload.records import ABORTED, ACTIVATED, FELL_BACK, REJECTED, REPLACED, RESUMED, RootStep
from qkms_node.config.qkd import RootSection
from qkms_node.service.root_epochs.redistribution import MAX_DOUBLINGS

WRONG_S, OTHER_S = 4.0, 4.0
"""Duration of the wrong keys, and the minimum duration of each other fault."""
AGAIN_S = 1.5
"""Delay before the second request for a root, after which the first one is in use."""
WRITABLE_S = 2.0
ROUTES_LOST = 10
"""Tolerated number of lost connections between nodes: a busy machine may break some without a network fault.
"""
KME_TIMEOUT_MS = 500
RETRY_MS = 200
FALLBACK_MS = 600
FAST_ROOT_CHANGES = {
    "node": {
        "raft": {"link_rekey_ms": 1_000},
        "qkd": {"poll_ms": 300, "timeout_ms": KME_TIMEOUT_MS},
        "root": {
            "policy": "prefer_qkd",
            "retry_ms": RETRY_MS,
            "fallback_after_ms": FALLBACK_MS,
            "resume_after_ms": 300,
        },
    }
}
_ATTEMPT_MS = KME_TIMEOUT_MS + RootSection().confirm_timeout_ms + RETRY_MS * 2**MAX_DOUBLINGS
EPOCH_WITHIN_S = (2 * _ATTEMPT_MS + FALLBACK_MS) / 1000
"""The longest time from a request for a root to its epoch.

One attempt with QKD may use up all its timeouts. It is followed by the fall-back, which has the same ones.
"""


def _cut(rng: random.Random, seconds: float) -> FaultPlan:
    one, other = rng.sample(NODES, 2)
    steps = [
        Step(2.0, QuantumFault(one, other, {"cut": True})),
        Step(round(seconds * 0.4, 2), KillKme(rng.choice(NODES))),
        # KMEs first: one that is down cannot be told that its link works again.
        Step(round(seconds * 0.6, 2), Revive()),
        Step(round(seconds * 0.6 + 0.1, 2), QuantumFault(one, other, {})),
    ]
    return FaultPlan(steps)


def _eavesdropper(rng: random.Random, seconds: float) -> FaultPlan:
    one, other = rng.sample(NODES, 2)
    steps = [
        Step(2.0, QuantumFault(one, other, {"intercept_resend": 0.6})),
        Step(round(seconds * 0.6, 2), QuantumFault(one, other, {})),
    ]
    return FaultPlan(steps)


def _kme_lies(rng: random.Random, seconds: float) -> FaultPlan:
    """Wrong keys first, then as many other faults as fit, with all KMEs honest in between.

    The cluster needs keys while the KME is faulty: the operator requests new roots, and nodes replace their link
    keys every second. For repeated keys all KMEs are faulty at once, since otherwise the other end would no longer
    have the key, and the root is requested twice.
    """
    wrong, *others = LIES
    rest = seconds - WRONG_S - 2.0
    steps = [
        Step(1.0, KmeLies(FOLLOWER, dict(wrong))),
        Step(1.1, AskRoot()),
        Step(1.0 + WRONG_S, HonestKmes()),
    ]
    fitting = others[: int(rest / OTHER_S)]
    for number, lie in enumerate(fitting):
        turn = rest / len(fitting)
        at = WRONG_S + 2.0 + number * turn
        liars = NODES if "redeliver" in lie else (LEADER if "exhausted" in lie else rng.choice(NODES),)
        asked = (0.1, 0.1 + AGAIN_S) if "redeliver" in lie else (0.1,)
        steps += [
            *(Step(round(at, 2), KmeLies(node, dict(lie))) for node in liars),
            *(Step(round(at + later, 2), AskRoot()) for later in asked),
            Step(round(at + 0.7 * turn, 2), HonestKmes()),
        ]
    return FaultPlan(steps, overrides=FAST_ROOT_CHANGES, follow_root=True)


def _check_roots(run: FaultedRun) -> Finding:
    """Checks the root, writes and routes.

    No epoch comes into use with a rejected root envelope, each requested epoch comes, writes and routes between
    nodes continue, and in the end the root has QKD again.
    """
    breaches = [*_activated_despite_rejection(run.root_steps), *_missing_epochs(run), *_without_writes(run)]
    if run.without_qkd:
        breaches.append(f"every KME works, but {run.without_qkd}")
    if run.routes_lost > ROUTES_LOST:
        breaches.append(f"the nodes lost {run.routes_lost} connections to each other without a network fault")
    counts = Counter(step.what for step in run.root_steps)
    figures = {
        "root epochs in use": counts[ACTIVATED],
        "root epochs given up": counts[ABORTED],
        "shares rejected": counts[REJECTED],
        "shares given again": counts[REPLACED],
        "routes between nodes lost": run.routes_lost,
        "times QKD was given up": counts[FELL_BACK],
        "times QKD was taken up again": counts[RESUMED],
    }
    return Finding(breaches, figures)


def _activated_despite_rejection(steps: list[RootStep]) -> list[str]:
    rejected: set[int] = set()
    found = []
    for step in steps:
        if step.what == REJECTED:
            rejected.add(step.epoch)
        elif step.what == ACTIVATED and step.epoch in rejected:
            found.append(f"root epoch {step.epoch} came into use although a node had rejected its share")
    return found


def _missing_epochs(run: FaultedRun) -> list[str]:
    come = [step.at for step in run.root_steps if step.what == ACTIVATED]
    asked = [one for one in run.happened if one.text == str(AskRoot()) and not one.problem]
    return [
        f"no root epoch came within {EPOCH_WITHIN_S:g} s of the request at {one.begin - run.begun:.2f} s"
        for one in asked
        if not any(one.begin <= at <= one.end + EPOCH_WITHIN_S for at in come)
    ]


def _without_writes(run: FaultedRun) -> list[str]:
    """Faults that lasted long enough for a write, but during which no write was acknowledged."""
    written = [op for op in run.ops if op.call in CHANGES and op.outcome is Outcome.OK and op.end is not None]
    ends = [one.begin for one in run.happened if one.text == str(HonestKmes())]
    found = []
    for lie in (one for one in run.happened if " lies: " in one.text):
        end = min((at for at in ends if at > lie.end), default=run.healed)
        if end - lie.end > WRITABLE_S and not any(
            op.start >= lie.end and op.end is not None and op.end <= end for op in written
        ):
            found.append(f"no write was acknowledged while {lie.text}")
    return found


SCENARIOS = {
    "qkd-cut-and-heal": Scenario(
        "When a quantum link is cut and a KME dies, keys in use keep working and answers do not change.", _cut
    ),
    "eavesdropper": Scenario(
        "When a link is eavesdropped, no root is seeded from its keys, and keys in use keep working.",
        _eavesdropper,
    ),
    "kme-lies": Scenario(
        "A faulty KME (wrong, missing, late or repeated keys, a wrong clock) brings no root epoch into use whose "
        "keys differ between nodes or seeded another epoch. The cluster follows its policy, loses no acknowledged "
        "change, and uses QKD again once the KME works again.",
        _kme_lies,
        _check_roots,
        seconds=40.0,
    ),
}
