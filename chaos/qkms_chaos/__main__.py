"""The command line: `qkms-chaos up`, `... demo`, `... run`, `... check`, `... simulate`, `... bench-...`."""

import signal
import sys
from pathlib import Path

import click
from rich.console import Console

from qkms.cli.parameters import DiskPath
from qkms.cli.program import Program
from qkms_chaos.bench.api.command import bench_api_command
from qkms_chaos.bench.api.learners import bench_learners_command
from qkms_chaos.bench.clients.handshakes import bench_handshakes_command
from qkms_chaos.bench.clients.logins import bench_logins_command
from qkms_chaos.bench.fleet.command import bench_services_command
from qkms_chaos.bench.raft.command import bench_consensus_command, bench_snapshots_command
from qkms_chaos.bench.records.capacity import bench_capacity_command
from qkms_chaos.bench.records.keys import bench_keys_command
from qkms_chaos.bench.records.policies import bench_policies_command
from qkms_chaos.checking.command import check_command
from qkms_chaos.planted.command import planted_command
from qkms_chaos.scenarios.cap_command import cap_table_command
from qkms_chaos.scenarios.command import list_command, run_all_command, run_command
from qkms_chaos.simulation.cluster.explorer.command import explore
from qkms_chaos.simulation.command import simulate
from qkms_dev.cluster.failures import FAILURES, exit_with_error
from qkms_dev.cluster.layout import MAX_NODES
from qkms_dev.demo.run import demo as run_demo
from qkms_dev.demo.steps import StepFailed
from qkms_dev.up import up as run_up

DEFAULT_FOLDER = Path("var/cluster")
EXIT_INTERRUPTED = 130


@click.group("qkms-chaos", cls=Program, styled=True, context_settings={"help_option_names": ["-h", "--help"]})
def main() -> None:
    """Run local qkms clusters, inject faults, simulate and measure performance.

    \b
    examples:
      qkms-chaos demo
      qkms-chaos run split-brain-writes
      qkms-chaos simulate --seeds 0:20
    """


main.add_command(simulate)
main.add_command(explore)
main.add_command(run_command)
main.add_command(list_command)
main.add_command(check_command)
main.add_command(run_all_command)
main.add_command(planted_command)
main.add_command(cap_table_command)
main.add_command(bench_consensus_command)
main.add_command(bench_api_command)
main.add_command(bench_keys_command)
main.add_command(bench_capacity_command)
main.add_command(bench_snapshots_command)
main.add_command(bench_services_command)
main.add_command(bench_logins_command)
main.add_command(bench_handshakes_command)
main.add_command(bench_policies_command)
main.add_command(bench_learners_command)


@main.command()
@click.option(
    "--dir",
    "folder",
    type=DiskPath(file_okay=False),
    default=DEFAULT_FOLDER,
    show_default=True,
    help="The cluster's folder. An existing cluster is resumed.",
)
@click.option("--nodes", type=click.IntRange(1, MAX_NODES), help="Number of nodes in a new cluster.  [default: 3]")
@click.option(
    "--topology",
    type=DiskPath(dir_okay=False),
    help="Topology file with the sites, nodes, KMEs and links of a new cluster; its addresses are not used.",
)
def up(folder: Path, nodes: int | None, topology: Path | None) -> None:
    """Run a cluster in the foreground until Ctrl-C or SIGTERM, and show its state.

    \b
    example:  qkms-chaos up --dir var/five --nodes 5
    """
    run_up(folder, nodes, topology)


@main.command()
@click.option(
    "--page",
    type=DiskPath(dir_okay=False),
    default=Path("var/demo.html"),
    show_default=True,
    help="Write an HTML report of the demo to this file.",
)
def demo(page: Path) -> None:
    """Demonstrate a temporary three-node cluster, and check every step.

    Encrypts, rotates a key, kills the leader, and cuts and heals QKD links. Exits with status 0 only if every
    step succeeded.

    \b
    example:  qkms-chaos demo --page var/demo.html
    """
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    console = Console()
    try:
        run_demo(console, page)
    except (*FAILURES, StepFailed) as error:
        exit_with_error(console, error)
    except KeyboardInterrupt:
        sys.exit(EXIT_INTERRUPTED)


if __name__ == "__main__":
    main()
