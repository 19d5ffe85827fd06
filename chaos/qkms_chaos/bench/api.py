"""Measures what calls cost: Encrypt in several ways, and RotateKey.

If OpenBao or Vault is installed, the same work is measured there in turn. Each figure is the median of its
repetitions. A busy machine falsifies rates more than their ratios, and processor time least.
"""

import json
import os
import tempfile
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from dataclasses import asdict, dataclass
from pathlib import Path

import click
from rich.console import Console
from rich.table import Table

from qkms_chaos.bench.api_calls import Calls, calls_to_a_cluster
from qkms_chaos.bench.figures import Cost, median_cost
from qkms_chaos.bench.h2_client import CallsRefused
from qkms_chaos.bench.h2load import Unreadable
from qkms_chaos.bench.vault import Vault, VaultFailed, installed
from qkms_chaos.cluster.failures import FAILURES, end_with
from qkms_client.cli.parameters import Duration

OUTSTANDING = 64
"""Concurrent single calls, and the size of one batch."""
EIGHT = (8, 8)
"""Connections, and calls in flight on each."""
ROTATING = 16
REPETITIONS = 3
KEYS = tuple(f"bench-{n}" for n in range(ROTATING))
PLAINTEXT = bytes(256)

SINGLE = "Encrypt, 64 at a time"
DIRECT = "to rpc.crypto_listen, 64 connections"
SHARED = "to rpc.crypto_listen, 8 connections x 8"
STREAM = "64 at a time over one stream"
ONE = "to rpc.crypto_listen, one at a time"
BATCH = "to rpc.crypto_listen, batches of 64"
RENEW = "renewals of a leased key, 64 at a time"
ROTATE = "RotateKey, 16 at a time"
ROTATE_ONE = "RotateKey, one at a time"
SAME_AS = {DIRECT: SINGLE, STREAM: SINGLE}
"""Work that is compared with other work at the peer, which has only one way."""


@dataclass(frozen=True)
class Row:
    """One kind of work: its cost here, and that of the same work at the peer, if there is one."""

    ours: Cost
    theirs: Cost | None


@click.command("bench-api")
@click.option("--json", "as_json", is_flag=True, help="Print the figures as JSON; progress goes to stderr.")
@click.option("--seconds", type=Duration(0.1, 60), default=2.0, show_default=True, help="Length of each load.")
def bench_api_command(as_json: bool, seconds: float) -> None:
    """Measure Encrypt and RotateKey on a cluster of three nodes, next to OpenBao or Vault if one is installed.

    \b
    example:  qkms-chaos bench-api --seconds 5
    """
    progress = Console(stderr=True)
    peer = installed()
    if peer is None:
        progress.print("no comparison: it needs `bao` or `vault`, and `h2load`, on PATH")
    try:
        with tempfile.TemporaryDirectory(prefix="qkms-bench-") as folder:
            rows = bench_api(Path(folder), seconds, peer, progress.print)
    except (*FAILURES, VaultFailed, Unreadable, CallsRefused) as error:
        end_with(progress, error)
    if as_json:
        found = {name: asdict(row) for name, row in rows.items()}
        click.echo(json.dumps({"peer": peer and peer.name, "load": os.getloadavg(), "work": found}, indent=2))
    else:
        _show(rows, peer.name if peer else None)


def bench_api(
    folder: Path, seconds: float, peer: Path | None, progress: Callable[[str], object] = lambda _: None
) -> dict[str, Row]:
    """Returns the costs by name of the work. `peer`: see `vault.installed`. Raises QkmsError if any call fails."""
    with ExitStack() as stack:
        ours = _work(stack.enter_context(calls_to_a_cluster(folder / "cluster", KEYS)), seconds)
        theirs = (
            _work_of_peer(stack.enter_context(Vault(peer, folder / "peer", KEYS)), seconds)
            if peer is not None
            else {}
        )
        found: dict[str, list[Cost]] = {name: [] for name in ours}
        compared: dict[str, list[Cost]] = {name: [] for name in theirs}
        for repetition in range(REPETITIONS):
            progress(f"repetition {repetition + 1} of {REPETITIONS}")
            for name in ours:
                found[name].append(ours[name]())
                if name in theirs:
                    compared[name].append(theirs[name]())
    return {
        name: Row(median_cost(costs), median_cost(compared[same]) if same in compared else None)
        for name, costs in found.items()
        for same in (SAME_AS.get(name, name),)
    }


def _work(calls: Calls, seconds: float) -> dict[str, Callable[[], Cost]]:
    return {
        SINGLE: lambda: calls.single(PLAINTEXT, OUTSTANDING, seconds),
        DIRECT: lambda: calls.direct(PLAINTEXT, OUTSTANDING, 1, seconds),
        SHARED: lambda: calls.direct(PLAINTEXT, *EIGHT, seconds),
        STREAM: lambda: calls.stream(PLAINTEXT, OUTSTANDING, seconds),
        ONE: lambda: calls.direct(PLAINTEXT, 1, 1, seconds),
        BATCH: lambda: calls.batches(PLAINTEXT, OUTSTANDING, seconds),
        RENEW: lambda: calls.renew(OUTSTANDING, seconds),
        ROTATE: lambda: calls.rotate(ROTATING, seconds),
        ROTATE_ONE: lambda: calls.rotate(1, seconds),
    }


def _work_of_peer(vault: Vault, seconds: float) -> dict[str, Callable[[], Cost]]:
    return {
        SINGLE: lambda: vault.encrypt(PLAINTEXT, OUTSTANDING, seconds),
        SHARED: lambda: vault.encrypt(PLAINTEXT, EIGHT[0], seconds, each=EIGHT[1]),
        ONE: lambda: vault.encrypt(PLAINTEXT, 1, seconds),
        BATCH: lambda: vault.encrypt(PLAINTEXT, 1, seconds, items=OUTSTANDING),
        ROTATE: lambda: vault.rotate(ROTATING, seconds),
        ROTATE_ONE: lambda: vault.rotate(1, seconds),
    }


def _show(rows: Mapping[str, Row], peer: str | None) -> None:
    table = Table("work", "calls/s", "node CPU, µs per call")
    for column in (f"{peer}: CPU, µs per call", f"x {peer}") if peer else ():
        table.add_column(column)
    for name, row in rows.items():
        cells = [name, f"{row.ours.per_s:,.0f}", f"{row.ours.cpu_us:,.0f}"]
        if row.theirs is not None:
            cells += [f"{row.theirs.cpu_us:,.0f}", f"{row.ours.cpu_us / row.theirs.cpu_us:.2f}"]
        table.add_row(*cells)
    Console().print(table)
