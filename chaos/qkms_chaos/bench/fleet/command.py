"""The command `bench-services`: its options, and the table of its result."""

import json
import signal
import sys
import tempfile
from dataclasses import asdict
from fractions import Fraction
from pathlib import Path

import click
from rich.console import Console
from rich.table import Table

from qkms.cli.parameters import Duration
from qkms_chaos.bench.fleet.nodes import VOTERS
from qkms_chaos.bench.fleet.run import (
    DOWN_S,
    EVENTS,
    HANG_S,
    USUAL_EVENTS,
    Plan,
    Recovery,
    ServicesResult,
    bench_services,
)
from qkms_chaos.bench.fleet.services import Workload
from qkms_chaos.bench.measure.core_shares import CannotLimit, Controller, find_controller, parse_share
from qkms_dev.cluster.driver import JoinRefused
from qkms_dev.cluster.failures import FAILURES, exit_with_error
from qkms_dev.cluster.layout import MAX_NODES

DEFAULT_SHARE = Fraction(1, 10)
_TITLES = {
    "start": "all services start at once",
    "restart": f"all nodes restart after {DOWN_S:.0f} s",
    "hang": f"all nodes hang for {HANG_S:.0f} s",
}


@click.command("bench-services")
@click.option("--services", type=click.IntRange(10), default=200, show_default=True, help="Number of services.")
@click.option(
    "--learners",
    type=click.IntRange(0, MAX_NODES - VOTERS),
    default=0,
    show_default=True,
    help="Number of learners, which the services' profiles do not list.",
)
@click.option(
    "--core-share",
    metavar="FRACTION",
    callback=parse_share,
    help=f"The share of a core that each node gets. Less than 1 needs root.  [default: {DEFAULT_SHARE}; "
    "1 without root]",
)
@click.option(
    "--event",
    "events",
    type=click.Choice(EVENTS),
    multiple=True,
    help="Run only this event; may be repeated. Without `start`, the services start gradually, on whole cores.",
)
@click.option("--blocking", is_flag=True, help="Use Client, with a thread for each request, not AsyncClient.")
@click.option(
    "--seconds",
    type=Duration(1, 600),
    default=30.0,
    show_default=True,
    help="How long the steady cost is measured, after a warm-up of three times as long.",
)
@click.option(
    "--timeout",
    type=Duration(1, 600),
    default=120.0,
    show_default=True,
    help="How long to wait after each event for the fleet to be well.",
)
@click.option(
    "--check", is_flag=True, help="Exit with status 1 unless the fleet got well after every event, without lag."
)
@click.option("--json", "as_json", is_flag=True, help="Print the figures as JSON; progress goes to stderr.")
def bench_services_command(
    services: int,
    learners: int,
    core_share: float | None,
    events: tuple[str, ...],
    blocking: bool,
    seconds: float,
    timeout: float,
    check: bool,
    as_json: bool,
) -> None:
    """Measure what a fleet of services costs three voters and their learners, and how it recovers.

    Each service runs the real SDK. It watches a key, encrypts with a leased key every 5 s, and calls a node every
    10 s. Its users arrive at random, whatever the cluster does. Half of the services log in with a token.

    Each node gets only a share of a core, so that 200 services at a tenth stand for about 2,000 at whole cores.
    These events run in turn, within ten minutes:

    \b
      start    all services start at once
      steady   nothing happens, and the cost is measured
      restart  all nodes are killed, and start again after 30 s
      hang     all nodes hang for 20 s

    The event `return` runs only on request. It takes six minutes, and measures the nodes' CPU time for one
    service's return after a restart.

    The fleet is well once a node has responded to 99% of the services, and at most 1% of the requests of ten
    seconds have failed. Distrust a run in which the services' own processes lag by a second; the result says so.

    \b
    examples:
      qkms-chaos bench-services
      qkms-chaos bench-services --services 150 --core-share 1/16 --event restart
      qkms-chaos bench-services --services 400 --learners 6 --event steady
      qkms-chaos bench-services --services 250 --event start --blocking
    """
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the cgroups are removed
    progress = Console(stderr=True, soft_wrap=True, highlight=False)
    try:
        share, controller = _choose_share(core_share, progress)
        workload = Workload(is_blocking=blocking)
        plan = Plan(services, share, events or USUAL_EVENTS, seconds, timeout, workload, learners)
        with tempfile.TemporaryDirectory(prefix="qkms-bench-") as folder:
            result = bench_services(Path(folder) / "cluster", plan, controller, progress.print)
    except (*FAILURES, CannotLimit, JoinRefused) as error:
        exit_with_error(progress, error)
    if as_json:
        click.echo(json.dumps(asdict(result), indent=2))
    else:
        Console().print(_build_table(result, timeout))
    if result.skipped:
        progress.print(
            f"warning: the fleet was not well even on whole cores; skipped: {', '.join(result.skipped)}"
        )
    if not result.is_trusted:
        progress.print(
            f"warning: do not trust this run, because the services' own processes lagged by {result.lag_s:.1f} s. "
            "Stop other programs, or lower both --services and --core-share."
        )
    if check:
        has_passed, verdict = judge(result, timeout)
        progress.print(verdict)
        sys.exit(not has_passed)


def judge(result: ServicesResult, timeout_s: float) -> tuple[bool, str]:
    """Returns whether the run shows that the fleet recovers from every event, and a line that says how it did."""
    parts = [f"{event}: {_describe(recovery, timeout_s)}" for event, recovery in result.recoveries.items()]
    parts += [f"{event}: skipped" for event in result.skipped]
    if not result.is_trusted:
        parts.append(f"not trusted, because the services lagged by {result.lag_s:.1f} s")
    is_well = all(recovery.well_after_s is not None for recovery in result.recoveries.values())
    has_passed = is_well and result.is_trusted and not result.skipped
    return has_passed, "; ".join([f"{result.services:,} services", *parts])


def _choose_share(wanted: float | None, progress: Console) -> tuple[float, Controller | None]:
    """Returns each node's share of a core, and what enforces it. Raises CannotLimit if `wanted` is impossible."""
    if wanted == 1:
        return wanted, None
    try:
        return wanted or float(DEFAULT_SHARE), find_controller()
    except CannotLimit as error:
        problem = f"cannot limit the nodes to a share of a core: {error}. Run this as root, outside a container"
        if wanted:
            raise CannotLimit(f"{problem}, or give --core-share 1.") from None
        progress.print(f"warning: {problem}. This run uses whole cores, so its services stand for no more.")
        return 1.0, None


def _build_table(result: ServicesResult, timeout_s: float) -> Table:
    services, nodes = result.services, VOTERS + result.learners
    table = Table(f"{services:,} services with {result.client}", f"{nodes} nodes of {result.core_share:.3g} cores")
    if result.core_share < 1:
        table.add_row("by extrapolation, on whole cores", f"{services / result.core_share:,.0f} services")
    for event, recovery in result.recoveries.items():
        table.add_row(_TITLES[event], _describe(recovery, timeout_s))
    for title, cores in (
        ("CPU without services", result.empty_cores),
        ("CPU with services that have no users", result.idle_cores),
        ("CPU in the steady state", result.cores),
    ):
        if cores is not None:
            table.add_row(title, f"{cores:.3f} cores, {cores / nodes / result.core_share:.0%} busy")
    if result.client_cores is not None:
        table.add_row("  leases", f"{result.renewed_per_s:,.1f} per second")
        table.add_row("  failed requests, lost watches", f"{result.refused}, {result.lost}")
        table.add_row("  a service's own CPU time", f"{result.client_cores / services * 60_000:,.0f} ms a minute")
    if result.bytes_per_service is not None:
        table.add_row("CPU time to start a service", f"{result.connect_ms:,.0f} ms")
        table.add_row("memory for a service", f"{result.bytes_per_service / 1000:,.0f} KB")
    if result.cores is not None and result.empty_cores is not None:
        each_ms = (result.cores - result.empty_cores) / services * 60_000
        table.add_row("CPU time for a service", f"{each_ms:,.1f} ms a minute")
    if result.return_ms is not None:
        table.add_row("CPU time for a service's return", f"{result.return_ms:,.0f} ms")
    table.add_row("longest lag of the services", f"{result.lag_s:.1f} s")
    return table


def _describe(recovery: Recovery, timeout_s: float) -> str:
    if recovery.well_after_s is None:
        return f"not well after {timeout_s:.0f} s; {recovery.failed_share:.0%} fail"
    return f"well after {recovery.well_after_s:.0f} s"
