"""Defines scenarios: a promise in one sentence, a plan generated from a seed, and checks of the result. Pure.

Every run is also checked against the general invariants; see `verdict`.
"""

import random
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field

from qkms_chaos.checking.history import Op
from qkms_chaos.faults.schedule import Step
from qkms_chaos.workload.faulted import FaultedRun
from qkms_chaos.workload.load import Load
from qkms_dev.cluster.config import Overrides
from qkms_qkd.topology import TopologyFile

NODES = ("node-1", "node-2", "node-3")


@dataclass(frozen=True)
class FaultPlan:
    """The faults in order of time, the load, and how the cluster differs from the default.

    Attributes:
        disks: The nodes that start with a disk that can fail.
        clocks: The nodes that start with a clock that can be set.
        short_certificates: Whether the nodes' certificates expire during the run.
        follow_root: See `run_faulted`.
        topology: Replaces the full mesh of NODES.
    """

    steps: Sequence[Step]
    load: Load = field(default_factory=Load)
    overrides: Overrides = field(default_factory=dict)
    spares: int = 0
    disks: tuple[str, ...] = ()
    clocks: tuple[str, ...] = ()
    short_certificates: bool = False
    follow_root: bool = False
    topology: TopologyFile | None = None


@dataclass(frozen=True)
class Finding:
    """The result of a scenario's own checks: breaches, and figures by name."""

    breaches: list[str]
    figures: Mapping[str, object] = field(default_factory=dict)


def no_extra_checks(_: FaultedRun) -> Finding:
    """The checks of a scenario that promises nothing beyond the general invariants."""
    return Finding([])


@dataclass(frozen=True)
class Scenario:
    """`plan` generates a run of the given length; a seed always gives the same one.

    `any_faults`: the promise depends on no particular fault, so faults that a network cannot make are left out.
    """

    promise: str
    plan: Callable[[random.Random, float], FaultPlan]
    check: Callable[[FaultedRun], Finding] = no_extra_checks
    seconds: float = 20.0
    any_faults: bool = False


def during(run: FaultedRun, ops: Sequence[Op], words: str, margin_s: float = 0.0) -> list[Op]:
    """Operations between a fault whose text contains `words` and the next fault.

    They began at least `margin_s` after the first fault and ended before the next one.
    """
    found = []
    for fault, after in zip(run.happened, [*run.happened[1:], None], strict=False):
        if words in fault.text and not fault.problem:
            end = after.begin if after is not None else run.healed
            found += [
                op for op in ops if op.start >= fault.end + margin_s and op.end is not None and op.end <= end
            ]
    return found
