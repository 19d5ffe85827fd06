"""Measures the encryptions per second that each learner adds to a cluster on this machine."""

import json
import os
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import asdict, dataclass
from pathlib import Path
from statistics import median

import click
from rich.console import Console
from rich.table import Table

from qkms.cli.parameters import Duration
from qkms.tls import client_context
from qkms_chaos.bench.api.servers import SERVICE
from qkms_chaos.bench.api.work import WORK, Work, vary
from qkms_chaos.bench.measure.figures import Cost
from qkms_chaos.bench.measure.load import CallsRefused, Endpoint, measure_together
from qkms_chaos.bench.measure.machine import CpuMeter, describe
from qkms_dev.cluster.config import crypto_address
from qkms_dev.cluster.driver import Cluster, JoinRefused
from qkms_dev.cluster.failures import FAILURES, exit_with_error
from qkms_dev.cluster.layout import MAX_NODES, open_layout
from qkms_dev.cluster.waits import OnProgress
from qkms_dev.cluster.world import world_of

CONNECTIONS = 32
"""To each node, with one call on each."""
LOADS = (WORK["encrypt"], WORK["batch"])


@dataclass(frozen=True)
class Row:
    """The medians for one load on the voters and `learners` learners.

    Attributes:
        gain: The rate as a multiple of the rate without learners in the same repetition.
        cpu_us: By node, the CPU time per item in microseconds.
    """

    load: str
    learners: int
    per_s: float
    gain: float
    cores: float
    cpu_us: dict[str, float]


@click.command("bench-learners")
@click.option("--voters", type=click.IntRange(1, 3), default=1, show_default=True, help="Number of voters.")
@click.option(
    "--learners", type=click.IntRange(1, MAX_NODES - 3), default=1, show_default=True, help="Number of learners."
)
@click.option("--seconds", type=Duration(0.1, 60), default=3.0, show_default=True, help="Duration of each load.")
@click.option("--repetitions", type=click.IntRange(1, 100), default=5, show_default=True, help="Of each load.")
@click.option("--json", "as_json", is_flag=True, help="Print the figures as JSON; progress goes to stderr.")
def bench_learners_command(voters: int, learners: int, seconds: float, repetitions: int, as_json: bool) -> None:
    """Measure how many encryptions per second each learner adds on this machine.

    Loads the crypto ports of the voters alone, then with one learner more at a time, in turns. A node uses one
    core, so a learner adds capacity only while a core is free. Works below the current folder.

    \b
    example:  qkms-chaos bench-learners --voters 3 --learners 2
    """
    progress = Console(stderr=True)
    machine = describe()
    meter = CpuMeter()
    try:
        with tempfile.TemporaryDirectory(prefix="qkms-bench-", dir=Path.cwd()) as folder:
            rows = bench_learners(Path(folder) / "cluster", voters, learners, seconds, repetitions, progress.print)
    except (*FAILURES, CallsRefused, JoinRefused) as error:
        exit_with_error(progress, error)
    others = meter.used_by_others()
    if as_json:
        result = {"machine": machine, "cores_used_by_others": others, "rows": list(map(asdict, rows))}
        click.echo(json.dumps(result, indent=2))
    else:
        _show(rows, f"{machine['cpu']}; other programs used {others:.1f} of {os.cpu_count()} cores")


def bench_learners(
    folder: Path, voters: int, learners: int, seconds: float, repetitions: int, on_progress: OnProgress
) -> list[Row]:
    """Runs the benchmark on a new cluster in `folder`. Raises CallsRefused if any call fails."""
    on_progress("starting the nodes")
    rows = []
    with _start_cluster(folder, voters, learners) as endpoints:
        nodes = list(endpoints.items())
        groups = [dict(nodes[: voters + count]) for count in range(learners + 1)]
        for work in LOADS:
            on_progress(f"measuring: {work.title}")
            runs = [[_measure(group, work, seconds) for group in groups] for _ in range(repetitions)]
            rows += [_summarise(work, count, runs) for count in range(learners + 1)]
    return rows


@contextmanager
def _start_cluster(folder: Path, voters: int, learners: int) -> Iterator[dict[str, Endpoint]]:
    """Yields the crypto port of each node, those of the voters first."""
    layout = open_layout(folder, nodes=voters, spares=learners)
    with Cluster(layout) as cluster:
        cluster.start()
        with world_of(cluster) as world:
            world.observer.wait_root(1)
            world.payments.create_key("aes")
        for node in layout.spare_nodes:
            cluster.add_node(node)
        with world_of(cluster) as world:
            world.observer.wait_root(1, nodes=cluster.nodes)
        files = cluster.authority.issue(SERVICE)
        tls = client_context([files.ca], files.certificate, files.private_key, alpn=["h2"])
        yield {
            node: Endpoint(crypto_address(layout, cluster.network, node), tls, [process.pid], grpc=True)
            for node, process in cluster.nodes.items()
        }


def _measure(endpoints: Mapping[str, Endpoint], work: Work, seconds: float) -> dict[str, Cost]:
    """The cost per item at each node, while all of them are loaded."""
    costs = measure_together(
        endpoints.values(), [vary(work.encode_for_grpc())] * CONNECTIONS, seconds, work.minimum_bytes
    )
    per_item = (Cost(cost.per_s * work.items, cost.cpu_us / work.items) for cost in costs)
    return dict(zip(endpoints, per_item, strict=True))


def _summarise(work: Work, learners: int, runs: list[list[dict[str, Cost]]]) -> Row:
    def add_rates(costs: Mapping[str, Cost]) -> float:
        return sum(cost.per_s for cost in costs.values())

    own = [run[learners] for run in runs]
    return Row(
        work.title,
        learners,
        median(map(add_rates, own)),
        median(add_rates(run[learners]) / add_rates(run[0]) for run in runs),
        median(sum(cost.per_s * cost.cpu_us / 1e6 for cost in costs.values()) for costs in own),
        {node: median(costs[node].cpu_us for costs in own) for node in own[0]},
    )


def _show(rows: list[Row], caption: str) -> None:
    table = Table("load", "learners", "per second", "gain", "cores", "CPU time per call, µs", caption=caption)
    for row in rows:
        times = ", ".join(f"{node} {cpu_us:,.0f}" for node, cpu_us in row.cpu_us.items())
        table.add_row(
            row.load, str(row.learners), f"{row.per_s:,.0f}", f"x {row.gain:.2f}", f"{row.cores:.2f}", times
        )
    Console().print(table)
