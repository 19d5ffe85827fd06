"""`qkms-chaos simulate --cluster`: runs seeds on all cores, and explains those that fail."""

import json
from collections import Counter
from collections.abc import Callable, Iterable
from concurrent.futures import Executor
from dataclasses import asdict
from functools import partial

import click
from rich.console import Console
from rich.table import Table
from rich.text import Text

from qkms_chaos.simulation.campaign import leave_out, show_progress, start_workers
from qkms_chaos.simulation.cluster.rare_states import RARE_STATES
from qkms_chaos.simulation.cluster.run import Outcome, Task, run
from qkms_chaos.simulation.cluster.runtime.runtime import Event

SHRUNK_FAILURES = 3
SHOWN_EVENTS = 60
_STYLES = {"world": "yellow", "ledger": "cyan", "breach": "bold red"}


def simulate_clusters(
    console: Console,
    seeds: range,
    only: tuple[int, ...] | None,
    workers: int | None,
    *,
    timeline: bool,
    all_states: bool,
    as_json: bool,
) -> bool:
    """Returns True if no run has a breach and, with `all_states`, every rare state was reached."""
    outcomes: list[Outcome] = []
    quiet = Console(quiet=True) if as_json or timeline else console
    with start_workers(workers) as pool:
        with show_progress(quiet, len(seeds)) as advance:
            for outcome in pool.map(partial(run, trace=timeline), (Task(seed, only) for seed in seeds)):
                if as_json:
                    click.echo(_encode(outcome))
                elif timeline:
                    _print_run(console, outcome, outcome.timeline)
                elif outcome.breach is not None:
                    _say(console, f"seed {outcome.task.seed}: {outcome.breach}", _STYLES["breach"])
                outcomes.append(outcome)
                advance()
        failed = [outcome for outcome in outcomes if outcome.breach is not None]
        reached = Counter(state for outcome in outcomes for state in outcome.reached)
        if quiet is console:
            _print_states(console, reached, all_states)
            _print_failures(console, pool, failed)
            _print_summary(console, outcomes, len(failed))
    missed = [state for state in RARE_STATES if all_states and not reached[state]]
    if missed:
        click.echo(f"rare states that no run reached: {'; '.join(missed)}. Run more seeds", err=True)
    return not failed and not missed


def shrink(pool: Executor, failed: Outcome, on_progress: Callable[[str], None] = lambda _: None) -> Outcome:
    """Returns the run with the fewest episodes that still breaks the same invariant, with its timeline."""

    def try_only(episodes: tuple[int, ...]) -> Outcome | None:
        outcome = pool.submit(run, Task(failed.task.seed, episodes)).result()
        fails = bool(outcome.breach and failed.breach and outcome.breach.invariant == failed.breach.invariant)
        verdict = "still fail" if fails else "are too few"
        on_progress(f"  {len(episodes)} of {len(failed.episodes)} episodes {verdict}")
        return outcome if fails else None

    shortest = leave_out([episode.number for episode in failed.episodes], try_only) or failed
    return pool.submit(run, shortest.task, trace=True).result()


def build_replay_command(task: Task) -> str:
    """Returns the command line that repeats exactly this run and prints its whole timeline."""
    only = "" if task.only is None else " --only " + ",".join(map(str, task.only or ("none",)))
    return f"qkms-chaos simulate --cluster --seeds {task.seed}{only} --timeline"


def _encode(outcome: Outcome) -> str:
    fields = asdict(outcome) | {"reached": dict(outcome.reached)}
    return json.dumps(fields.pop("task") | fields)


def _print_states(console: Console, reached: Counter[str], are_required: bool) -> None:
    table = Table("rare state", "runs")
    table.columns[1].justify = "right"
    for state in RARE_STATES:
        table.add_row(state, f"{reached[state]:,}" if reached[state] else Text("never", "bold red" * are_required))
    console.print(table)


def _print_failures(console: Console, pool: Executor, failed: list[Outcome]) -> None:
    for outcome in failed[:SHRUNK_FAILURES]:
        _say(console, f"shortening seed {outcome.task.seed}, with one run for each episode; Ctrl-C ends this")
        _say(console, f"as found:   {build_replay_command(outcome.task)}")
        short = shrink(pool, outcome, partial(_say, console))
        notable = [event for event in short.timeline if event[2] != "rpc.call" or "code=OK" not in event[3]]
        _print_run(console, short, notable[-SHOWN_EVENTS:])
        _say(console, f"shortened:  {build_replay_command(short.task)}\n")
    for outcome in failed[SHRUNK_FAILURES:]:
        _say(console, f"also: seed {outcome.task.seed}: {outcome.breach}")


def _print_run(console: Console, outcome: Outcome, events: Iterable[Event]) -> None:
    _say(console, f"seed {outcome.task.seed}: {outcome.plan}", "bold")
    for episode in outcome.episodes:
        _say(console, f"  {episode}", _STYLES["world"])
    for time, who, what, details in events:
        _say(console, f"{time:8.3f}  {who:14} {what} {details}", _STYLES.get(who, ""))
    if outcome.breach is None:
        _say(console, f"no breach in {outcome.seconds:.0f} virtual seconds", "green")


def _print_summary(console: Console, outcomes: list[Outcome], failed: int) -> None:
    seconds = sum(one.seconds for one in outcomes)
    slowest_s = max(one.recovered_in_s for one in outcomes)
    figures = f"{seconds:,.0f} virtual seconds; the slowest recovery took {slowest_s:.0f} s"
    _say(console, f"{failed} of {len(outcomes):,} runs failed in {figures}", "bold red" if failed else "green")


def _say(console: Console, line: str, style: str = "") -> None:
    console.print(Text(line, style), soft_wrap=True)
