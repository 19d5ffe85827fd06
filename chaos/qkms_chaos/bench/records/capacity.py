"""Measures the cost of each kind of ledger record: memory, disk for remembered requests, time to apply.

Each kind fills its own ledger in its own process through real commands. A row for each tenth of the records shows
whether the cost stays constant.
"""

import gc
import json
import os
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from dataclasses import asdict, dataclass
from itertools import count, islice
from multiprocessing import get_context
from pathlib import Path
from uuid import uuid4

import click
from msgspec.structs import replace
from rich.console import Console
from rich.table import Table

from qkms_chaos.bench.measure import ledger_fill as fill
from qkms_node.ledger import commands as c
from qkms_node.ledger.apply import apply
from qkms_node.ledger.records import RequestRecord
from qkms_node.ledger.state import EVENT_HISTORY, State
from qkms_node.ledger.store.queues import Queue
from qkms_node.service.ledger.scratch_files import Scratch

BEGIN_MS = 1_700_000_000_000
ROWS = 10


@dataclass(frozen=True)
class Row:
    """Cost after `count` records.

    `memory_bytes`: memory per record; `apply_us`: CPU time per record since the last row, in microseconds.
    """

    kind: str
    count: int
    memory_bytes: float
    apply_us: float


def _requests() -> Iterator[c.AnyCommand]:
    name = str(uuid4())
    yield fill.create(name, 1)
    for number in count():
        turn = c.DisableKey if number % 2 == 0 else c.EnableKey
        yield turn(fill.request(str(number), name), name)


def _keys() -> Iterator[c.AnyCommand]:
    return (fill.create(fill.key_id(number), 1) for number in count())


def _versions() -> Iterator[c.AnyCommand]:
    yield fill.create("rotated", 1)
    for number in count(1):
        yield fill.rotate("rotated", number, number, 1)


def _deleted_keys() -> Iterator[c.AnyCommand]:
    for name in map(fill.key_id, count()):
        yield replace(fill.create(name, 1), new=None)
        yield c.DeleteKey(fill.request("delete", name), name)


def _sessions() -> Iterator[c.AnyCommand]:
    return (next(fill.session(f"{number:032x}")) for number in count())


KINDS: dict[str, Callable[[], Iterator[c.AnyCommand]]] = {
    "remembered request": _requests,
    "key": _keys,
    "further version": _versions,
    "offered session": _sessions,
    "deleted key": _deleted_keys,
}
COMMANDS_PER_RECORD = {"deleted key": 2}


def measure(kind: str, records: int, folder: str) -> list[Row]:
    """Creates `records` records. Call it in a new process."""
    state = State(requests=Queue(RequestRecord, Scratch(Path(folder)).keep))
    for command in (*fill.root(), *islice(_requests(), EVENT_HISTORY)):
        apply(state, command, BEGIN_MS)  # fills the event history, whose size is constant
    rows = []
    step = max(1, records // ROWS)
    gc.collect()
    empty = _resident()
    since = time.process_time()
    commands = KINDS[kind]()
    for number in range(1, records + 1):
        for command in islice(commands, COMMANDS_PER_RECORD.get(kind, 1)):
            outcome = apply(state, command, BEGIN_MS + number // 10)
            assert not outcome.code, outcome
        if number % step == 0:
            spent = time.process_time() - since
            rows.append(Row(kind, number, (_resident() - empty) / number, spent / step * 1e6))
            since = time.process_time()
    return rows


def _resident() -> int:
    return int(Path("/proc/self/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")


@click.command("bench-capacity")
@click.option("--json", "as_json", is_flag=True, help="Print the rows as JSON; progress goes to stderr.")
@click.option(
    "--records",
    type=click.IntRange(100),
    default=100_000,
    show_default=True,
    help="Number of records of each kind.",
)
@click.option("--only", type=click.Choice(list(KINDS)), help="Measure only this kind of record.")
def bench_capacity_command(as_json: bool, records: int, only: str | None) -> None:
    """Measure a node's memory per key, session and remembered request as their number grows.

    Keys have one version and sessions one offer; both include the remembered request that made them.

    Works below the current folder.

    \b
    example:
      qkms-chaos bench-capacity --records 10000000 --only "remembered request"
    """
    progress = Console(stderr=True)
    rows = []
    with tempfile.TemporaryDirectory(prefix="bench-capacity-", dir=".") as folder:
        for kind in [only] if only else KINDS:
            progress.print(f"{records:,} times: {kind}")
            with ProcessPoolExecutor(1, mp_context=get_context("spawn")) as process:
                rows += process.submit(measure, kind, records, folder).result()
    if as_json:
        click.echo(json.dumps([asdict(row) for row in rows], indent=2))
        return
    table = Table("", "count", "bytes of memory each", "microseconds each")
    shown = ""
    for row in rows:
        kind = row.kind if row.kind != shown else ""
        shown = row.kind
        table.add_row(kind, f"{row.count:,}", f"{row.memory_bytes:,.0f}", f"{row.apply_us:,.0f}")
    Console().print(table)
