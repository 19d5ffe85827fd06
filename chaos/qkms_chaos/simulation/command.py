"""`qkms-chaos simulate`: runs many seeds, or one seed with its timeline."""

import sys

import click
from click.core import ParameterSource
from rich.console import Console
from rich.table import Table
from rich.text import Text

from qkms_chaos.simulation.campaign import Tally, run_all, show_progress, shrink, tasks
from qkms_chaos.simulation.faults import PROFILES
from qkms_chaos.simulation.run import Outcome, Task, run

_SHOWN_FAILURES = 3


class Seeds(click.ParamType[range]):
    """`a:b`: seeds from a up to but not including b; or a single seed."""

    name = "a:b"

    def convert(self, value: object, param: click.Parameter | None, ctx: click.Context | None) -> range:
        first, _, end = str(value).partition(":")
        try:
            seeds = range(int(first), int(end) if end else int(first) + 1)
        except ValueError:
            self.fail(f"{value} is not a range of seeds; use for example 0:100", param, ctx)
        if not seeds:
            self.fail(f"{value} contains no seed", param, ctx)
        return seeds


class Episodes(click.ParamType[tuple[int, ...]]):
    """Episode numbers separated by commas, or `none` for no faults."""

    name = "n,n,..."

    def convert(self, value: object, param: click.Parameter | None, ctx: click.Context | None) -> tuple[int, ...]:
        try:
            return () if value == "none" else tuple(int(number) for number in str(value).split(","))
        except ValueError:
            self.fail(f"{value} is not a list of episodes; use for example 0,3", param, ctx)


@click.command()
@click.option(
    "--cluster", is_flag=True, help="Simulate whole nodes, KMEs, the SDK and operators, not only consensus."
)
@click.option(
    "--profile",
    type=click.Choice([*PROFILES, "all"]),
    metavar="NAME",
    default="all",
    show_default=True,
    help=f"The kinds of faults and load to simulate: {', '.join(PROFILES)}, or all.",
)
@click.option(
    "--seeds",
    type=Seeds(),
    default="0:100",
    show_default=True,
    help="Seeds from a up to, but not including, b; or a single seed.",
)
@click.option(
    "--nodes", type=click.Choice(["3", "5"]), default="3", show_default=True, help="Number of initial members."
)
@click.option("--steps", type=click.IntRange(1), help="Stop each run after this many node steps.")
@click.option(
    "--only", type=Episodes(), help="Inject only these episodes (a fault and its end), by number; or `none`."
)
@click.option("--timeline", is_flag=True, help="Print a timeline of each run.")
@click.option("--workers", type=click.IntRange(1), help="Number of processes.  [default: one per core]")
@click.option("--all-states", is_flag=True, help="With --cluster: fail unless every rare state is reached.")
@click.option("--json", "as_json", is_flag=True, help="With --cluster: print a line of JSON for each run.")
def simulate(
    cluster: bool,
    profile: str,
    seeds: range,
    nodes: str,
    steps: int | None,
    only: tuple[int, ...] | None,
    timeline: bool,
    workers: int | None,
    all_states: bool,
    as_json: bool,
) -> None:
    """Run consensus engines, or the whole cluster, on simulated time, network and disks, and check invariants.

    The same seed repeats the same run. Exit status 1 on any breach; a failing seed is shortened and explained.
    With --cluster, the seed also draws the number of nodes, their configuration and the kinds of faults.

    \b
    examples:
      qkms-chaos simulate --profile kill --seeds 0:200 --nodes 5
      qkms-chaos simulate --cluster --seeds 0:200
      qkms-chaos simulate --cluster --seeds 17 --timeline
    """
    console = Console()
    if cluster:
        # Imports the whole node and the KME, which the other commands do not need.
        from qkms_chaos.simulation.cluster.campaign import simulate_clusters

        _refuse(("profile", "nodes", "steps"), "with --cluster, where the seed decides that")
        options = {"timeline": timeline, "all_states": all_states, "as_json": as_json}
        sys.exit(not simulate_clusters(console, seeds, only, workers, **options))
    _refuse(("all_states", "as_json"), "without --cluster")
    profiles = list(PROFILES) if profile == "all" else [profile]
    todo = [Task(t.profile, t.nodes, t.seed, only, steps) for t in tasks(profiles, int(nodes), seeds)]
    if timeline:
        outcomes = [run(task, trace=True) for task in todo]
        for outcome in outcomes:
            print_timeline(console, outcome)
        sys.exit(any(outcome.violation for outcome in outcomes))
    sys.exit(_campaign(console, todo, workers))


def _refuse(names: tuple[str, ...], when: str) -> None:
    context = click.get_current_context()
    for option in context.command.params:
        if option.name in names and context.get_parameter_source(option.name) is not ParameterSource.DEFAULT:
            raise click.UsageError(f"{option.opts[0]} cannot be used {when}; remove it")


def _campaign(console: Console, todo: list[Task], workers: int | None) -> bool:
    with show_progress(console, len(todo)) as advance:
        tallies = run_all(todo, workers, lambda _: advance())
    print_tallies(console, tallies)
    failed = [outcome for tally in tallies.values() for outcome in tally.failed]
    for outcome in failed[:_SHOWN_FAILURES]:
        _explain(console, outcome)
    for outcome in failed[_SHOWN_FAILURES:]:
        console.print(
            f"also: {outcome.task.profile}, seed {outcome.task.seed}: {outcome.violation}", soft_wrap=True
        )
    return bool(failed)


def _explain(console: Console, failed: Outcome) -> None:
    short = shrink(failed, run)
    print_timeline(console, run(short.task, trace=True))
    console.print(f"as found:   {replay_command(failed.task)}", soft_wrap=True, highlight=False)
    console.print(f"shortened:  {replay_command(short.task)}", soft_wrap=True, highlight=False)


def replay_command(task: Task) -> str:
    """Returns the command line that repeats exactly this run and prints its timeline."""
    only = "" if task.only is None else " --only " + ",".join(map(str, task.only or ("none",)))
    return (
        f"qkms-chaos simulate --profile {task.profile} --nodes {task.nodes} "
        f"--seeds {task.seed}:{task.seed + 1}{only} --timeline"
    )


def print_tallies(console: Console, tallies: dict[str, Tally]) -> None:
    """Prints one line per profile: acknowledged writes and barriers, and the slowest recovery."""
    table = Table("profile", "seeds", "steps", "writes", "barriers", "healing", "breaches")
    for column in table.columns:
        column.no_wrap = True
    for column in table.columns[1:]:
        column.justify = "right"
    for name, tally in tallies.items():
        counts = (f"{n:,}" for n in (tally.runs, tally.steps, tally.acknowledged, tally.barriers))
        breaches = Text(str(len(tally.failed)), "bold red" if tally.failed else "green")
        table.add_row(name, *counts, f"{tally.slowest_s:.1f} s", breaches)
    console.print(table)


def print_timeline(console: Console, outcome: Outcome) -> None:
    """Prints all events up to the breach. Times are in simulated seconds."""
    for time, step, who, what, details in outcome.timeline:
        style = {"world": "yellow", "client": "dim"}.get(who, "")
        console.print(Text(f"{time:8.4f} {step:6d}  {who:8} {what} {details}", style), soft_wrap=True)
    if outcome.violation is None:
        console.print(Text(f"no breach in {outcome.steps:,} steps", "green"))
    else:
        console.print(Text(f"{outcome.task.profile}, seed {outcome.task.seed}: {outcome.violation}", "bold red"))
