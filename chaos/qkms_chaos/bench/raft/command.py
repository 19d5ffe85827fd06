"""Command lines of the consensus and snapshot benchmarks. A missed goal is a result, not an error."""

import json
import signal
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import asdict

import click
from rich.console import Console

from qkms.cli.parameters import Duration
from qkms_chaos.bench.measure.h2load import Unreadable
from qkms_chaos.bench.raft import snapshot_report
from qkms_chaos.bench.raft.consensus import PARTS, Part, bench_consensus
from qkms_chaos.bench.raft.etcd import EtcdFailed
from qkms_chaos.bench.raft.measurements import NotReplicated
from qkms_chaos.bench.raft.members import MemberFailed
from qkms_chaos.bench.raft.report import goals, show
from qkms_chaos.bench.raft.snapshots import bench_snapshots
from qkms_dev.cluster.failures import exit_with_error
from qkms_dev.cluster.process import ProcessDied
from qkms_dev.cluster.waits import WaitExpired

FAILURES = (EtcdFailed, Unreadable, NotReplicated, MemberFailed, ProcessDied, WaitExpired, OSError)
SECONDS = 2.0
RECORDS = 1_000_000
EXIT_INTERRUPTED = 130


@click.command("bench-consensus")
@click.option("--json", "as_json", is_flag=True, help="Print the result as JSON; progress goes to stderr.")
@click.option(
    "--seconds", type=Duration(0.1, 60), default=SECONDS, show_default=True, help="Duration of each load."
)
@click.option("--only", multiple=True, type=click.Choice(PARTS), help="Run only this part; repeatable.")
def bench_consensus_command(as_json: bool, seconds: float, only: tuple[Part, ...]) -> None:
    """Measure consensus of three members on loopback, next to three etcd nodes if etcd is installed.

    It measures the writes, reads, failover and recovery of the engine alone, without gRPC, policy, ledger or
    audit. Three processes use mutual TLS, and sync before each acknowledgement. The leader's process generates
    commands of 300 bytes, which every member must apply.

    If `etcd` and `h2load` are installed (Debian: etcd-server, nghttp2-client), the etcd nodes alternate with ours
    on the same disk. Their work differs: etcd serves gRPC without TLS, and stores each value.

    Works below the current folder: run it on the disk to be measured.

    \b
    example:  qkms-chaos bench-consensus --only writes --only etcd
    """
    progress = Console(stderr=True)
    with _exit_on_failure(progress):
        result = bench_consensus(progress, seconds, only or PARTS)
    if as_json:
        click.echo(json.dumps({**asdict(result), "goals": [asdict(goal) for goal in goals(result)]}, indent=2))
    else:
        show(Console(), result)


@click.command("bench-snapshots")
@click.option("--json", "as_json", is_flag=True, help="Print the result as JSON; progress goes to stderr.")
@click.option(
    "--records",
    type=click.IntRange(1000),
    default=RECORDS,
    show_default=True,
    help="Number of records in the ledger.",
)
def bench_snapshots_command(as_json: bool, records: int) -> None:
    """Measure how long snapshots of a large ledger block a member, and how much memory they take.

    It writes, sends and installs the snapshot of a ledger that gets a write every 10 ms. It reports the memory,
    the commit times and the engine's longest pause. When members share a disk, slow syncs can delay commits.

    Works below the current folder: run it on the disk to be measured.

    \b
    example:  qkms-chaos bench-snapshots --records 100000
    """
    progress = Console(stderr=True)
    with _exit_on_failure(progress):
        result = bench_snapshots(progress, records)
    if as_json:
        reached = [asdict(goal) for goal in snapshot_report.goals(result)]
        click.echo(json.dumps({**asdict(result), "goals": reached}, indent=2))
    else:
        snapshot_report.show(Console(), result)


@contextmanager
def _exit_on_failure(progress: Console) -> Iterator[None]:
    """Cleans up and exits with a message after a failure or an interruption."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        yield
    except FAILURES as error:
        exit_with_error(progress, error)
    except KeyboardInterrupt:
        sys.exit(EXIT_INTERRUPTED)
