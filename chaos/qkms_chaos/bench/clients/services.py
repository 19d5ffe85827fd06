"""Measures what many services with leased keys cost a cluster of three real nodes."""

import json
import tempfile
import time
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from multiprocessing import get_context
from pathlib import Path

import click
from rich.console import Console
from rich.table import Table

from qkms.cli.parameters import Duration
from qkms_chaos.bench.clients.lease_holders import HolderSettings, Node, Tally, simulate
from qkms_chaos.bench.measure.machine import cpu_s, memory
from qkms_client import load_profile
from qkms_dev.cluster.driver import Cluster
from qkms_dev.cluster.failures import FAILURES, exit_with_error
from qkms_dev.cluster.layout import open_layout
from qkms_dev.cluster.network import HOST
from qkms_dev.cluster.ports import free_ports
from qkms_dev.cluster.waits import OnProgress
from qkms_dev.cluster.world import world_of

PROCESSES = 2
KEY = "bench"
PERIOD_S = 15.0
"""A client renews its leases after half of the default `max_staleness`."""


@dataclass(frozen=True)
class ServicesResult:
    """Figures for all nodes together. `cores`: CPU time per second while all services renew."""

    services: int
    bytes_per_service: float
    connect_ms: float
    idle_cores: float
    cores: float
    renewed_per_s: float
    refused: int
    lost: int


@click.command("bench-services")
@click.option(
    "--services", type=click.IntRange(10), default=10_000, show_default=True, help="Number of simulated services."
)
@click.option(
    "--seconds",
    type=Duration(1, 600),
    default=30.0,
    show_default=True,
    help="How long the services renew their leases.",
)
@click.option("--json", "as_json", is_flag=True, help="Print the figures as JSON; progress goes to stderr.")
def bench_services_command(services: int, seconds: float, as_json: bool) -> None:
    """Measure what services with leased keys cost a cluster of three nodes.

    Each simulated service keeps two connections to one node, like the SDK, and renews its lease every 15 s.

    \b
    example:  qkms-chaos bench-services --services 1000
    """
    progress = Console(stderr=True)
    try:
        with tempfile.TemporaryDirectory(prefix="qkms-bench-") as folder:
            result = bench_services(Path(folder) / "cluster", services, seconds, progress.print)
    except FAILURES as error:
        exit_with_error(progress, error)
    if as_json:
        click.echo(json.dumps(asdict(result), indent=2))
    else:
        _show(result)


def bench_services(folder: Path, services: int, seconds: float, on_progress: OnProgress) -> ServicesResult:
    """Runs the benchmark on a new cluster in `folder`."""
    layout = open_layout(folder)
    ports = dict(zip(layout.nodes, free_ports(len(layout.nodes)), strict=True))
    listeners = {node: {"rpc": {"crypto_listen": f"{HOST}:{port}"}} for node, port in ports.items()}
    with Cluster(layout, None, listeners) as cluster:
        cluster.prepare()
        cluster.start_members([*cluster.kmes, *cluster.nodes])
        with world_of(cluster) as world:
            world.observer.wait_root(1)
            world.payments.create_key(KEY, allow_leases=True)
        profile = load_profile(layout.service_profile("payments"))
        nodes = [Node(profile.endpoints[node], f"{HOST}:{port}") for node, port in ports.items()]
        plan = HolderSettings(services // PROCESSES, nodes, profile, KEY, PERIOD_S)
        on_progress(f"connecting {plan.count * PROCESSES} services")
        return _measured(plan, seconds, [cluster.member(node).pid for node in cluster.nodes], on_progress)


def _measured(
    plan: HolderSettings, seconds: float, pids: Sequence[int], on_progress: OnProgress
) -> ServicesResult:
    def used() -> tuple[float, float, int]:
        return time.monotonic(), sum(map(cpu_s, pids)), sum(memory(pid).resident_bytes for pid in pids)

    def cores(before: tuple[float, float, int], after: tuple[float, float, int]) -> float:
        return (after[1] - before[1]) / (after[0] - before[0])

    services = plan.count * PROCESSES
    spawn = get_context("spawn")
    pipes = [spawn.Pipe() for _ in range(PROCESSES)]
    processes = [spawn.Process(target=simulate, args=(plan, theirs), daemon=True) for _, theirs in pipes]
    begun = used()
    for process in processes:
        process.start()
    for ours, _ in pipes:
        ours.recv()
    connected = used()
    time.sleep(min(seconds, PERIOD_S))
    rested = used()
    on_progress(f"connected within {connected[0] - begun[0]:.0f} s; renewing for {seconds:.0f} s")
    for ours, _ in pipes:
        ours.send(seconds)
    tallies: list[Tally] = [ours.recv() for ours, _ in pipes]
    renewed = used()
    return ServicesResult(
        services,
        (connected[2] - begun[2]) / services,
        (connected[1] - begun[1]) / services * 1000,
        cores(connected, rested),
        cores(rested, renewed),
        sum(tally.renewed for tally in tallies) / seconds,
        sum(tally.refused for tally in tallies),
        sum(tally.lost for tally in tallies),
    )


def _show(result: ServicesResult) -> None:
    table = Table("all nodes together", f"{result.services:,} services")
    table.add_row("memory", f"{result.bytes_per_service * result.services / 1e6:,.0f} MB")
    table.add_row("CPU time to connect them", f"{result.connect_ms * result.services / 1000:,.0f} s")
    table.add_row("CPU, connected and idle", f"{result.idle_cores:.2f} cores")
    table.add_row("CPU, while they renew", f"{result.cores:.2f} cores")
    table.add_row("renewals", f"{result.renewed_per_s:,.0f}/s, {result.refused} refused")
    table.add_row("lost connections", f"{result.lost}")
    Console().print(table)
