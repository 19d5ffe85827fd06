"""Runs many simulations on all cores, tallies the results by profile, and shrinks failing runs."""

import os
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from itertools import count
from multiprocessing import get_context
from unittest.mock import patch

from rich.console import Console
from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeRemainingColumn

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


@contextmanager
def start_workers(workers: int | None) -> Iterator[ProcessPoolExecutor]:
    """Starts processes in which a seed always gives the same run; by default, one per core."""
    with patch.dict(os.environ, PYTHONHASHSEED="0"):  # it decides the order of sets
        pool = ProcessPoolExecutor(workers or os.cpu_count(), mp_context=get_context("spawn"))
        try:
            yield pool
        finally:
            pool.shutdown(cancel_futures=True)


@contextmanager
def show_progress(console: Console, runs: int) -> Iterator[Callable[[], None]]:
    """Yields the function to call after each run. A log gets a line for each tenth, since it cannot show a bar."""
    columns = (TextColumn("{task.description}"), BarColumn(), MofNCompleteColumn(), TimeRemainingColumn())
    with Progress(*columns, console=console) as progress:
        task = progress.add_task("simulating", total=runs)
        done = count(1)

        def advance() -> None:
            progress.advance(task)
            if not console.is_terminal and (number := next(done)) % max(10, runs // 10) == 0 and number < runs:
                console.print(f"simulated {number:,} of {runs:,}", highlight=False)

        yield advance


def run_all(todo: list[Task], workers: int | None, finished: Callable[[Outcome], None]) -> dict[str, Tally]:
    """Runs all tasks in `workers` processes; by default, one per core."""
    tallies: dict[str, Tally] = {task.profile: Tally() for task in todo}
    with start_workers(workers) as pool:
        for outcome in pool.map(run, todo, chunksize=_CHUNK):
            tallies[outcome.task.profile].add(outcome)
            finished(outcome)
    return tallies


def shrink(failed: Outcome, run: Callable[[Task], Outcome]) -> Outcome:
    """Leaves out episodes while the same rule is still broken; returns the shortest failing run.

    That may be `failed` itself. `run` must be deterministic.
    """
    assert failed.violation is not None
    oracle = failed.violation.oracle

    def try_only(episodes: tuple[int, ...]) -> Outcome | None:
        outcome = run(replace(failed.task, only=episodes))
        return outcome if outcome.violation is not None and outcome.violation.oracle == oracle else None

    return leave_out(sorted({fault.episode for fault in failed.faults}), try_only) or failed


def leave_out[R](episodes: list[int], try_only: Callable[[tuple[int, ...]], R | None]) -> R | None:
    """Drops episodes, the last first, while `try_only` still fails without them. Returns its last failure."""
    best = None
    runs = 0
    shorter = True
    while shorter:
        shorter = False
        for left_out in reversed(episodes):
            if (runs := runs + 1) > _MAX_RUNS:
                return best
            kept = [episode for episode in episodes if episode != left_out]
            if (failure := try_only(tuple(kept))) is not None:
                best = failure
                episodes = kept
                shorter = True
    return best
