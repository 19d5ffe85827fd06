"""Compares how ordinary programs fare with two versions, under one imperfection at a time (`make compare`)."""

import os
import shutil
import subprocess
import sys
import tempfile
import time
import traceback
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import repeat
from pathlib import Path

import click
from imperfections import Balancer, Deployment, Distance, Failover, ForgetfulNat, SlowCores, SlowKme, UnevenSyncs

from qkms_chaos.faults.toxiproxy_server import ToxiproxyServer
from qkms_dev.cluster.waits import VARIABLE
from real_clusters import released
from release_comparison.verdict import Verdict, is_worse, judge

ROWS = {
    "syncs": (UnevenSyncs, {"service": 20, "changes": 300, "threads": 6, "hurried": 12, "hvac": 8}),
    "distance": (Distance, {"reads": 500, "changes": 200, "scripts": 4, "leases": 3, "watch": 3, "root": 5}),
    "balancer": (Balancer, {"scripts": 6, "service": 3}),
    "nat": (ForgetfulNat, {"service": 8, "threads": 8, "quiet": 8, "worker": 8}),
    "cores": (SlowCores, {"service": 4, "reads": 200, "changes": 60, "hvac": 4, "encryptor": 5}),
    "burst": (Deployment, {"grpcio": 3_000}),
    "kme": (SlowKme, {"encryptor": 15, "root": 5}),
    "failover": (Failover, {"service": 5, "threads": 5, "leases": 5, "watch": 5, "hvac": 5, "encryptor": 5}),
}
"""For each imperfection, the programs that meet it, with their sizes: the calls of a `gather`, or else seconds."""
ONLY_NODES = ("hvac", "encryptor", "root", "grpcio")
"""Programs whose result does not depend on the SDK. The checkout's Python runs them."""
OLD = ("old", "old")
COLUMNS = {
    OLD: "old",
    ("new", "new"): "new",
    ("old", "new"): "old SDK, new nodes",
    ("new", "old"): "new SDK, old nodes",
}
"""The titles, by the side of the SDK and that of the nodes."""
BEGAN = time.monotonic()


def report(text):
    minutes, seconds = divmod(int(time.monotonic() - BEGAN), 60)
    click.echo(f"{minutes:2}:{seconds:02} {text}", err=True)


def describe(result):
    mean = f" {result.mean_s * 1000:,.0f} ms" if result.completed else ""
    return f"{result.completed}/{result.completed + result.lost}{mean}"


def install(commit):
    """Returns the Python of a commit, or of the checkout, with its SDK compiled."""
    python = Path(sys.executable)
    if commit:
        found = subprocess.run(
            ["git", "-C", released.ROOT, "rev-parse", f"{commit}^{{commit}}"], capture_output=True
        )
        if found.returncode:
            raise click.UsageError(f"{commit} is not a commit of this repository")
        python = released.install(found.stdout.decode()[:7])
    subprocess.run([python, "-c", "from qkms_client import AsyncClient, Client"], check=True)
    return python


def compare(row, program, size, pythons, deployments):
    """Lets the sides take turns until each column has a verdict. Returns the cells, and whether the row failed."""

    def run(column):
        sdk, nodes = column
        python = sys.executable if program in ONLY_NODES else pythons[sdk]
        result, losses = deployments[nodes].run(python, program, size)
        report(f"{row}, {COLUMNS[column]}: {describe(result)} {losses or ''}")
        return result

    turns = {column: [] for column in list(COLUMNS)[1 : 2 if program in ONLY_NODES else None]}
    order = 1
    while undecided := [column for column in turns if judge(turns[column]) is None]:
        results = {column: run(column) for column in [OLD, *undecided][::order]}
        order = -order
        for column in undecided:
            turns[column].append((results[OLD], results[column]))
    cells = {column: describe(each[0][1]) for column, each in turns.items()}
    cells[OLD] = describe(turns["new", "new"][0][0])
    remarks = []
    for column, each in turns.items():
        if worse := sum(is_worse(*turn) for turn in each):
            remarks.append(f"{COLUMNS[column]}: worse in {worse} of {len(each)} turns")
        elif judge(each) is Verdict.NO_EVIDENCE and column != ("new", "new"):
            remarks.append(f"{COLUMNS[column]}: proves nothing")
    failed = Verdict.FAILED in map(judge, turns.values())
    verdict = Verdict.FAILED if failed else judge(turns["new", "new"])
    return [row, *(cells.get(column, "") for column in COLUMNS), "; ".join([verdict.value, *remarks])], failed


def compare_under(name, programs, pythons, folder, toxiproxy):
    """Yields the rows of one imperfection. They share two clusters, which are replaced after a broken row."""
    kind, sizes = ROWS[name]
    deployments = {}
    with ExitStack() as running:
        for program in programs:
            row = f"{name}-{program}"
            try:
                if not deployments:
                    report(f"{name}: starting two clusters")
                    deployments = {side: running.enter_context(kind(folder / f"{row}-{side}")) for side in pythons}
                    with ThreadPoolExecutor() as pool:
                        list(pool.map(kind.start, deployments.values(), pythons.values(), repeat(toxiproxy)))
                yield compare(row, program, sizes[program], pythons, deployments)
            except Exception as error:
                traceback.print_exc()
                running.close()
                deployments.clear()
                yield [row, *("" for _ in COLUMNS), f"BROKEN: {error}".splitlines()[0]], True


@click.command()
@click.argument("words", nargs=-1)
@click.option("--old", default=released.LAST, help="The commit to compare with. Default: the last release.")
@click.option("--new", help="The commit to judge. Default: the checkout.")
def main(words, old, new):
    """Runs the rows whose name contains one of the WORDS, or all. Exits with 1 if a row failed or is broken."""
    names = {f"{name}-{program}": (name, program) for name, (_, programs) in ROWS.items() for program in programs}
    for word in words:
        if not any(word in row for row in names):
            raise click.UsageError(f"no row's name contains {word}; the rows are {', '.join(names)}")
    chosen = {}
    for row, (name, program) in names.items():
        if not words or any(word in row for word in words):
            chosen.setdefault(name, []).append(program)
    os.environ.setdefault(VARIABLE, "5")
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    pythons = {"old": install(old), "new": install(new)}
    folder = Path(tempfile.mkdtemp(prefix="qkms-compare-"))
    report(f"the logs are in {folder}, and are kept if a row fails")
    with ToxiproxyServer(folder / "toxiproxy.log") as toxiproxy:
        rows = [row for each in chosen.items() for row in compare_under(*each, pythons, folder, toxiproxy)]
    table = [["row", *COLUMNS.values(), "verdict"], *(cells for cells, _ in rows)]
    widths = [max(map(len, column)) for column in zip(*table, strict=True)]
    click.echo(
        f"old: {old}, new: {new or 'the checkout'}. Completed/all calls and their mean time in the first turn:"
    )
    for cells in table:
        click.echo("  ".join(map(str.ljust, cells, widths, strict=False)).rstrip())
    failures = sum(failed for _, failed in rows)
    report(f"{failures} of {len(rows)} rows failed")
    if failures:
        sys.exit(1)
    shutil.rmtree(folder)


main()
