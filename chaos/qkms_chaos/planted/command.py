"""`qkms-chaos planted`: plants each bug into a copy of this checkout and checks that it is found.

A bug of `bugs` must be found by its scenario, and one of `past_faults` or `site_faults` by the simulation of the
whole cluster. Copies only the packages. The run and the nodes it starts have the copies first on PYTHONPATH. Exits
with status 1 when a bug was not found.
"""

import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterable
from pathlib import Path

import click
from rich.console import Console

from qkms_chaos.planted.bugs import BUGS, Edit, Planted
from qkms_chaos.planted.past_faults import PAST_FAULTS, PastFault
from qkms_chaos.planted.site_faults import SITE_FAULTS, SiteFault

ROOT = Path(__file__).resolve().parents[3]
PACKAGES = ("proto/qkms", "node/qkms_node", "qkd_adapter/qkms_qkd", "client/qkms_client", "chaos/qkms_chaos")
BROKEN = 1
TIMEOUT_S = 600.0
SEEDS = range(200)
CLUSTER_FAULTS: dict[str, PastFault | SiteFault] = {**PAST_FAULTS, **SITE_FAULTS}


class PlantFailed(Exception):
    """The text to replace does not occur exactly once: the product has changed, and the bug must be adapted."""

    code = "PLANT_FAILED"


def apply_edits(edits: Iterable[Edit]) -> dict[str, str]:
    """Returns the edited files of the product, by name. Raises PlantFailed."""
    texts: dict[str, str] = {}
    for edit in edits:
        text = texts.get(edit.file) or (ROOT / edit.file).read_text()
        if text.count(edit.old) != 1:
            raise PlantFailed(f"{edit.file} contains the text to replace {text.count(edit.old)} times, not once")
        texts[edit.file] = text.replace(edit.old, edit.new)
    return texts


def plant(edits: Iterable[Edit], folder: Path) -> dict[str, str]:
    """Copies the packages to `folder` and edits them; returns the environment to run them. Raises PlantFailed."""
    for package in PACKAGES:
        shutil.copytree(ROOT / package, folder / package)
    for file, text in apply_edits(edits).items():
        (folder / file).write_text(text)
    return os.environ | {
        "PYTHONPATH": os.pathsep.join(str(folder / package.partition("/")[0]) for package in PACKAGES),
        "QKMS_TOXIPROXY": os.environ.get("QKMS_TOXIPROXY", str(ROOT / ".tools" / "bin" / "toxiproxy-server")),
    }


def run_planted(bug: Planted, folder: Path) -> tuple[bool, str]:
    """Runs the scenario on a copy with the bug; returns True if it finds a breach, and the first one.

    Raises PlantFailed.
    """
    environment = plant(bug.edits, folder)
    command = [sys.executable, "-m", "qkms_chaos", "run", bug.scenario, "--seed", str(bug.seed)]
    command += ["--seconds", str(bug.seconds)] if bug.seconds else []
    try:
        done = subprocess.run(
            command, env=environment, cwd=folder, capture_output=True, text=True, check=False, timeout=TIMEOUT_S
        )
    except subprocess.TimeoutExpired:
        return False, f"the run did not end within {TIMEOUT_S:g} s"
    breaches = [line.strip() for line in done.stdout.splitlines() if "breach:" in line]
    return done.returncode == BROKEN and bool(breaches), breaches[0] if breaches else done.stderr.strip()[-200:]


def simulate_planted(fault: PastFault | SiteFault, folder: Path, seeds: range = SEEDS) -> tuple[bool, str]:
    """Simulates a copy with the fault until a seed finds a breach; returns True if one does, and its breach.

    A seed that fails without the fault too proves nothing, and ends the search. Raises PlantFailed.
    """
    simulate = [sys.executable, "-m", "qkms_chaos", "simulate", "--cluster", "--json", "--seeds"]
    command = [*simulate, f"{seeds.start}:{seeds.stop}"]
    environment = plant(fault.edits, folder)
    with subprocess.Popen(command, env=environment, cwd=folder, stdout=subprocess.PIPE, process_group=0) as runs:
        try:
            found = next((outcome for outcome in map(json.loads, runs.stdout or ()) if outcome["breach"]), None)
        finally:
            os.killpg(runs.pid, signal.SIGKILL)
    if found is None:
        return False, f"no breach in seeds {seeds.start}:{seeds.stop}"
    if subprocess.run([*simulate, str(found["seed"])], stdout=subprocess.DEVNULL, check=False).returncode:
        return False, f"seed {found['seed']} fails without the fault too; fix that first"
    return True, "seed {seed}: {invariant}: {details}".format(**found, **found["breach"])


@click.command("planted")
@click.argument("names", nargs=-1, metavar="[NAMES]...", type=click.Choice([*BUGS, *CLUSTER_FAULTS]))
@click.option("--cluster", is_flag=True, help="Plant the simulation's faults, instead of the scenarios' bugs.")
def planted_command(names: tuple[str, ...], cluster: bool) -> None:
    """Plant known bugs into a copy of the checkout and check that they are found.

    A scenario with real processes must find each of its bugs, and `simulate --cluster` each of its faults, within
    200 seeds. Without NAMES, plants every bug. Exits with status 1 if one was not found.

    \b
    examples:
      qkms-chaos planted no-dedupe stale-export
      qkms-chaos planted --cluster
    """
    if names and cluster:
        raise click.UsageError("--cluster stands for all of the simulation's faults; give it or NAMES, not both")
    console = Console()
    missed = 0
    for name in names or (CLUSTER_FAULTS if cluster else BUGS):
        with tempfile.TemporaryDirectory(prefix="qkms-planted-") as folder:
            if bug := BUGS.get(name):
                finder = f"{bug.scenario} --seed {bug.seed}"
                (caught, breach) = run_planted(bug, Path(folder))
            else:
                finder = "simulation"
                (caught, breach) = simulate_planted(CLUSTER_FAULTS[name], Path(folder))
        missed += not caught
        console.print(
            f"{name}: {'found' if caught else 'NOT FOUND'} by {finder}: {breach}",
            style="green" if caught else "bold red",
            soft_wrap=True,
            markup=False,
            highlight=False,
        )
    sys.exit(1 if missed else 0)
