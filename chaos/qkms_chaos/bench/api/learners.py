"""Measures the encryptions per second that each learner adds to a cluster on this machine."""

import json
import os
import signal
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import closing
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
from qkms_chaos.bench.measure.core_shares import CannotLimit, CoreShares, find_controller, parse_share
from qkms_chaos.bench.measure.figures import Cost
from qkms_chaos.bench.measure.load import CallsRefused, Endpoint, measure_together
from qkms_chaos.bench.measure.machine import CpuMeter, describe
from qkms_dev.cluster.config import crypto_address
from qkms_dev.cluster.driver import Cluster, JoinRefused
from qkms_dev.cluster.failures import FAILURES, exit_with_error
from qkms_dev.cluster.layout import MAX_NODES, open_layout
from qkms_dev.cluster.topology import mesh_without_kmes
from qkms_dev.cluster.waits import OnProgress
from qkms_dev.cluster.world import world_of

CONNECTIONS = 32
"""To each node, with one call on each."""
LOADS = (WORK["encrypt"], WORK["batch"])


@dataclass(frozen=True)
class Row:
    """The medians for one load on the voters and `learners` learners.

    Attributes:
        gain: The rate as a multiple of the rate before the first learner joined.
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
@click.option(
    "--core-share",
    metavar="FRACTION",
    callback=parse_share,
    help="The share of a core that each node gets, such as 1/8. It needs root.  [default: no limit]",
)
@click.option("--seconds", type=Duration(0.1, 60), default=3.0, show_default=True, help="Duration of each load.")
@click.option("--repetitions", type=click.IntRange(1, 100), default=5, show_default=True, help="Of each load.")
@click.option("--json", "as_json", is_flag=True, help="Print the figures as JSON; progress goes to stderr.")
def bench_learners_command(
    voters: int, learners: int, core_share: float | None, seconds: float, repetitions: int, as_json: bool
) -> None:
    """Measure how many encryptions per second each learner adds on this machine.

    Loads the crypto ports of the voters alone, and again after each learner has joined. A node uses one core, so
    a learner adds capacity only while a core is free. With --core-share, a small machine can stand for one machine
    for each node. Works below the current folder.

    \b
    examples:
      qkms-chaos bench-learners
      qkms-chaos bench-learners --voters 3 --learners 6 --core-share 1/8
    """
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the cgroups are removed
    progress = Console(stderr=True)
    machine = describe()
    meter = CpuMeter()
    try:
        with tempfile.TemporaryDirectory(prefix="qkms-bench-", dir=Path.cwd()) as folder:
            rows = bench_learners(
                Path(folder) / "cluster", voters, learners, seconds, repetitions, progress.print, core_share
            )
    except (*FAILURES, CallsRefused, CannotLimit, JoinRefused) as error:
        exit_with_error(progress, error)
    others = meter.used_by_others()
    if as_json:
        result = {"machine": machine, "cores_used_by_others": others, "rows": list(map(asdict, rows))}
        click.echo(json.dumps(result, indent=2))
    else:
        _show(rows, f"{machine['cpu']}; other programs used {others:.1f} of {os.cpu_count()} cores")


def bench_learners(
    folder: Path,
    voters: int,
    learners: int,
    seconds: float,
    repetitions: int,
    on_progress: OnProgress,
    share: float | None = None,
) -> list[Row]:
    """Runs the benchmark on a new cluster in `folder`. Raises CallsRefused if any call fails, and CannotLimit."""
    on_progress("starting the nodes")
    layout = open_layout(folder, spares=learners, topology=mesh_without_kmes(voters + learners), declared=False)
    rows: dict[str, list[Row]] = {work.title: [] for work in LOADS}
    with closing(CoreShares(find_controller() if share else None)) as shares, Cluster(layout) as cluster:
        for count, endpoints in enumerate(_grow(cluster)):
            on_progress(f"measuring with {count} of {learners} learners")
            for name, node in cluster.nodes.items():
                shares.limit(name, node.pid, share or 1.0)
            for work in LOADS:
                runs = [_measure(endpoints, work, seconds) for _ in range(repetitions)]
                rows[work.title].append(_summarise(work, rows[work.title], runs))
    return [row for each in rows.values() for row in each]


def _grow(cluster: Cluster) -> Iterator[dict[str, Endpoint]]:
    """Starts the voters, and then one learner at a time. Yields the crypto ports of all nodes after each step."""
    layout = cluster.layout
    cluster.start()
    with world_of(cluster) as world:
        world.observer.wait_root(1)
        world.payments.create_key("aes")
    files = cluster.authority.issue(SERVICE)
    tls = client_context([files.ca], files.certificate, files.private_key, alpn=["h2"])
    for learner in (None, *layout.spare_nodes):
        if learner:
            cluster.add_node(learner)
            with world_of(cluster) as world:
                world.observer.wait_root(1, nodes=cluster.nodes)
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


def _summarise(work: Work, earlier: list[Row], runs: list[dict[str, Cost]]) -> Row:
    per_s = median(sum(cost.per_s for cost in costs.values()) for costs in runs)
    return Row(
        work.title,
        len(earlier),
        per_s,
        per_s / earlier[0].per_s if earlier else 1.0,
        median(sum(cost.per_s * cost.cpu_us / 1e6 for cost in costs.values()) for costs in runs),
        {node: median(costs[node].cpu_us for costs in runs) for node in runs[0]},
    )


def _show(rows: list[Row], caption: str) -> None:
    table = Table("load", "learners", "per second", "gain", "cores", "CPU time per call, µs", caption=caption)
    for row in rows:
        times = ", ".join(f"{node} {cpu_us:,.0f}" for node, cpu_us in row.cpu_us.items())
        table.add_row(
            row.load, str(row.learners), f"{row.per_s:,.0f}", f"x {row.gain:.2f}", f"{row.cores:.2f}", times
        )
    Console().print(table)
