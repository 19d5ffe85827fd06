"""Runs many simulations on all cores, tallies the results by profile, and shrinks failing runs."""

import os
from collections.abc import Callable, Iterable
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass, field, replace
from multiprocessing import get_context

from qkms_chaos.simulation.run import Outcome, Task, run

_CHUNK = 4
_MAX_RUNS = 80


@dataclass
class Tally:
    """Results of all runs of one profile. `slowest_s`: simulated seconds from healing to convergence."""

    runs: int = 0
    steps: int = 0
    acknowledged: int = 0
    barriers: int = 0
    slowest_s: float = 0.0
    failed: list[Outcome] = field(default_factory=list)

    def add(self, outcome: Outcome) -> None:
        self.runs += 1
        self.steps += outcome.steps
        self.acknowledged += outcome.acknowledged
        self.barriers += outcome.barriers
        self.slowest_s = max(self.slowest_s, outcome.healed_in_s)
        if outcome.violation is not None:
            self.failed.append(outcome)


def tasks(profiles: Iterable[str], nodes: int, seeds: range) -> list[Task]:
    """Pairs every profile with every seed, alternating profiles so that each shows results early."""
    names = list(profiles)
    return [Task(profile, nodes, seed) for seed in seeds for profile in names]


def run_all(todo: list[Task], workers: int | None, finished: Callable[[Outcome], None]) -> dict[str, Tally]:
    """Runs all tasks in `workers` processes; by default, one per core."""
    tallies: dict[str, Tally] = {task.profile: Tally() for task in todo}
    with ProcessPoolExecutor(workers or os.cpu_count(), mp_context=get_context("spawn")) as pool:
        for outcome in pool.map(run, todo, chunksize=_CHUNK):
            tallies[outcome.task.profile].add(outcome)
            finished(outcome)
    return tallies


def shrink(failed: Outcome, run: Callable[[Task], Outcome]) -> Outcome:
    """Leaves out episodes while the same rule is still broken; returns the shortest failing run.

    That may be `failed` itself. `run` must be deterministic.
    """
    assert failed.violation is not None
    best, runs = failed, 0
    shorter = True
    while shorter and runs < _MAX_RUNS:
        shorter = False
        episodes = sorted({fault.episode for fault in best.faults})
        for left_out in episodes:
            only = tuple(episode for episode in episodes if episode != left_out)
            outcome = run(replace(failed.task, only=only))
            runs += 1
            if outcome.violation is not None and outcome.violation.oracle == failed.violation.oracle:
                best, shorter = outcome, True
                break
    return best
