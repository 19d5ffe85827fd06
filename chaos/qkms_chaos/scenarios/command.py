"""`qkms-chaos run`, `run-all` and `list`: run scenarios on fresh clusters of real processes."""

import json
import shutil
import sys
import tempfile
from collections import Counter
from collections.abc import Mapping
from contextlib import ExitStack
from pathlib import Path

import click
from rich.console import Console
from rich.table import Table

from qkms.cli.parameters import DiskPath, Duration
from qkms_chaos.endurance.run import Endurance, run_endurance
from qkms_chaos.faults.backends import NETWORKS
from qkms_chaos.faults.network import Unsupported
from qkms_chaos.faults.schedule import Step, decode
from qkms_chaos.scenarios import measured, network, processes, qkd, sites, slowness
from qkms_chaos.scenarios.cap import table
from qkms_chaos.scenarios.measured import Measured, run_measured
from qkms_chaos.scenarios.report import REPORT, replay_command
from qkms_chaos.scenarios.running import RunRequest, plan_faults, run_scenario
from qkms_chaos.scenarios.saved import HISTORY
from qkms_chaos.scenarios.scenario import Scenario
from qkms_chaos.scenarios.verdict import Verdict
from qkms_chaos.workload.faulted import FaultedRun
from qkms_client.cli.files.data import read_data
from qkms_client.cli.options import FileName
from qkms_dev.cluster.failures import FAILURES, exit_with_error
from qkms_dev.cluster.layout import LayoutError
from qkms_dev.cluster.waits import OnProgress

SCENARIOS: Mapping[str, Scenario | Measured | Endurance] = {
    **network.SCENARIOS,
    **processes.SCENARIOS,
    **slowness.SCENARIOS,
    **qkd.SCENARIOS,
    **sites.SCENARIOS,
    **measured.SCENARIOS,
    "endurance": Endurance(),
}
EXIT_BROKEN = 1
EXIT_SKIPPED = 3
EXIT_UNDECIDED = 4


@click.command("run-all")
@click.option(
    "--network",
    "kinds",
    type=click.Choice(list(NETWORKS)),
    multiple=True,
    default=list(NETWORKS),
    help="Inject network faults with this backend; repeatable. Default: all.",
)
@click.option(
    "--seeds",
    type=click.IntRange(1, 100),
    default=1,
    show_default=True,
    help="Number of runs of each scenario, with consecutive seeds.",
)
@click.option("--first-seed", type=int, default=1, show_default=True, help="Seed of each scenario's first run.")
@click.option("--strict", is_flag=True, help="Also exit with status 1 if a run was skipped or undecided.")
@click.option("--seconds", type=Duration(5, 7200), help="Duration of each load. Default: that of the scenario.")
@click.option(
    "--only",
    "names",
    type=click.Choice(list(SCENARIOS)),
    metavar="SCENARIO",
    multiple=True,
    help="Run only this scenario; repeatable. `qkms-chaos list` names them.",
)
@click.option(
    "--dir",
    "folder",
    type=DiskPath(file_okay=False),
    default=Path("var/chaos"),
    show_default=True,
    help="Folder for the results; replaces those of earlier runs.",
)
def run_all_command(
    kinds: tuple[str, ...],
    seeds: int,
    first_seed: int,
    strict: bool,
    seconds: float | None,
    names: tuple[str, ...],
    folder: Path,
) -> None:
    """Run every scenario on every network that this machine supports, and show the verdicts.

    Then prints the availability on each side of a partition, measured over all these runs. Exits with status 1
    when a promise was broken.
    """
    console = Console()
    runs = []
    counts = Counter[str]()
    for name in names or SCENARIOS:
        for kind in ("loopback",) if isinstance(SCENARIOS[name], Endurance) else kinds:
            for seed in range(first_seed, first_seed + seeds):
                place = folder / f"{name}-{kind}-{seed}"
                console.print(f"{name} on {kind}, seed {seed}: ", end="", highlight=False)
                # Results of an earlier run: each run needs a fresh cluster.
                shutil.rmtree(place, ignore_errors=True)
                try:
                    lasts = seconds or SCENARIOS[name].seconds
                    run, verdict = run_named(place, name, seed, lasts, kind, lambda _: None)
                except Unsupported as error:
                    console.print(f"skipped: {error}", style="yellow", soft_wrap=True)
                    counts["skipped"] += 1
                    continue
                except FAILURES as error:
                    console.print(f"error: {error}", style="bold red", soft_wrap=True, markup=False)
                    counts["broken"] += 1
                    continue
                runs += [run] if run is not None else []
                counts[_report_outcome(console, verdict)] += 1
    if runs:
        console.print(table(runs), soft_wrap=True, highlight=False, markup=False)
    console.print(
        f"{counts['broken']} of {counts.total()} runs failed; "
        f"{counts['skipped']} skipped, {counts['undecided']} undecided",
        highlight=False,
    )
    sys.exit(EXIT_BROKEN if counts["broken"] or (strict and counts["held"] < counts.total()) else 0)


def _report_outcome(console: Console, verdict: Verdict) -> str:
    """Prints the outcome of a run, and returns "broken", "undecided" or "held"."""
    undecided = [one.name for one in verdict.judgements if one.undecided]
    if verdict.breaches:
        console.print("broken", style="bold red")
        for breach in verdict.breaches[:5]:
            console.print(f"  {breach}", style="red", soft_wrap=True, markup=False)
        return "broken"
    if undecided:
        console.print(f"undecided: {', '.join(undecided)}", style="yellow", soft_wrap=True)
        return "undecided"
    console.print("held", style="green")
    return "held"


@click.command("list")
def list_command() -> None:
    """List the scenarios and the promise of each."""
    for name, scenario in SCENARIOS.items():
        click.echo(f"{name:28} {scenario.promise}")


@click.command("run")
@click.argument("name", type=click.Choice(list(SCENARIOS)), metavar="NAME")
@click.option("--seed", type=int, default=1, show_default=True, help="Seed for faults and load.")
@click.option("--seconds", type=Duration(5, 7200), help="Duration of the load. Default: that of the scenario.")
@click.option(
    "--minutes", type=Duration(0.1, 120, unit="m"), help="Like --seconds, but a bare number means minutes."
)
@click.option(
    "--network",
    "kind",
    type=click.Choice(list(NETWORKS)),
    default="toxiproxy",
    show_default=True,
    help="Backend for network faults: Toxiproxy, or network namespaces (needs root). Endurance has none.",
)
@click.option(
    "--schedule",
    type=FileName(),
    help="Replay the faults in this file, the schedule.json of an earlier run.",
)
@click.option("--dir", "folder", type=DiskPath(file_okay=False), help="Keep the results in this folder.")
@click.option("--json", "as_json", is_flag=True, help="Print the verdict as JSON.")
def run_command(
    name: str,
    seed: int,
    seconds: float | None,
    minutes: float | None,
    kind: str,
    schedule: str | None,
    folder: Path | None,
    as_json: bool,
) -> None:
    """Run the scenario NAME on a fresh cluster; `qkms-chaos list` describes them.

    Prints the schedule of faults first. --dir keeps the logs and these files:

    \b
      schedule.json  the faults; replay them with --schedule
      history.jsonl  every operation with its times and response, without secrets
      report.html    verdicts, a timeline, and availability during partitions
      run.json       parameters, times and verdict, for cap-table

    \b
    Exit status: 0 held, 1 broken, 3 not possible on this machine, 4 undecided.
    Examples:
      qkms-chaos run split-brain-writes
      qkms-chaos run endurance --minutes 30
      qkms-chaos run mixed --minutes 30 --seed 7 --network netns --dir var/mixed-7
      qkms-chaos run mixed --schedule var/mixed-7/schedule.json
    """
    console = Console(stderr=True)
    scenario = SCENARIOS[name]
    lasts = minutes * 60 if minutes else seconds or scenario.seconds
    if isinstance(scenario, Endurance):
        if schedule:
            raise click.UsageError("endurance has no schedule of faults to replay; omit --schedule")
        folder = folder or Path(tempfile.mkdtemp(prefix="qkms-endurance-"))  # its failures are hard to repeat
    try:
        steps = decode(read_data(schedule, encoded=False)) if schedule else None
    except ValueError as error:
        raise click.UsageError(f"{schedule}: {error}") from error

    def on_progress(text: str) -> None:
        console.print(text, style="dim", soft_wrap=True, highlight=False)

    try:
        with ExitStack() as stack:
            place = folder or Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="qkms-run-")))
            _, verdict = run_named(place, name, seed, lasts, kind, on_progress, steps)
    except Unsupported as error:
        console.print(f"skipped: {error}", style="yellow", soft_wrap=True)
        sys.exit(EXIT_SKIPPED)
    except FAILURES as error:
        exit_with_error(console, error)
    if as_json:
        click.echo(json.dumps(_plain(name, verdict), indent=2))
    else:
        _show(name, verdict)
    undecided = any(one.undecided for one in verdict.judgements)
    sys.exit(EXIT_BROKEN if verdict.breaches else EXIT_UNDECIDED if undecided else 0)


def run_named(
    folder: Path,
    name: str,
    seed: int,
    seconds: float,
    kind: str,
    on_progress: OnProgress,
    steps: list[Step] | None = None,
) -> tuple[FaultedRun | None, Verdict]:
    """Runs the scenario `name`. The first result is None for a scenario with a load of its own.

    Raises Unsupported, LayoutError when `folder` already holds a run, and the errors of the run.
    """
    scenario = SCENARIOS[name]
    if (folder / "cluster").exists():
        raise LayoutError(f"{folder} already holds a run; remove it, or choose another folder with --dir")
    if isinstance(scenario, Endurance):
        on_progress(f"logs and samples: {folder}")
        return None, run_endurance(folder, seed, seconds, on_progress)
    on_progress(f"replay with: {replay_command(name, seed, seconds, kind)}")
    if isinstance(scenario, Measured):
        verdict = run_measured(folder, name, seed, seconds, kind, on_progress)
        on_progress(f"report: {folder / REPORT}, history: {folder / HISTORY}")
        return None, verdict
    request = RunRequest(name, scenario, seed, seconds, kind, steps)
    for step in plan_faults(request).steps:
        on_progress(str(step))
    run, verdict = run_scenario(folder, request, on_progress)
    on_progress(f"report: {folder / REPORT}, history: {folder / HISTORY}")
    return run, verdict


def _plain(name: str, verdict: Verdict) -> dict[str, object]:
    return {
        "scenario": name,
        "figures": dict(verdict.figures),
        "invariants": {
            one.name: {"breaches": one.breaches, "undecided": one.undecided} for one in verdict.judgements
        },
        "breaches": verdict.breaches,
    }


def _show(name: str, verdict: Verdict) -> None:
    console = Console()
    console.print(SCENARIOS[name].promise)
    for what, value in verdict.figures.items():
        console.print(f"  {what}: {value}", highlight=False)
    table = Table("invariant", "verdict", box=None)
    for one in verdict.judgements:
        text = f"[red]broken ({len(one.breaches)})" if one.breaches else "[green]held"
        table.add_row(one.name, f"[yellow]undecided: {one.undecided}" if one.undecided else text)
    console.print(table)
    for breach in verdict.breaches[:20]:
        console.print(f"  breach: {breach}", style="bold red", soft_wrap=True, markup=False)
    if verdict.breaches:
        console.print(f"broken: {len(verdict.breaches)} breaches", style="bold red")
    else:
        console.print("held", style="bold green")
