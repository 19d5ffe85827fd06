"""Measures what calls cost at qkms's transit API and crypto port, next to Vault or OpenBao, and on a cluster.

A busy machine falsifies rates more than CPU time, and ratios of CPU time least.
"""

import json
import math
import os
import tempfile
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, nullcontext
from dataclasses import asdict, dataclass, replace
from functools import partial
from pathlib import Path
from statistics import median

import click
from rich.console import Console
from rich.table import Table

from qkms.cli.parameters import DiskPath, Duration
from qkms_chaos.bench.api.audit import AUDIT, audit_loads
from qkms_chaos.bench.api.calls import calls_to_a_cluster
from qkms_chaos.bench.api.overload import OVERLOAD, bench_overload, format_overload
from qkms_chaos.bench.api.programs import PROGRAMS, bench_programs, format_programs
from qkms_chaos.bench.api.replicated import create_keys, stay_idle
from qkms_chaos.bench.api.sdk import SDK, sdk_loads
from qkms_chaos.bench.api.servers import CRYPTO, PEER, TARGETS, TRANSIT, Target, single_node, transit_target
from qkms_chaos.bench.api.steps import OURS, Loads
from qkms_chaos.bench.api.vault import Vault, VaultFailed, installed
from qkms_chaos.bench.api.work import DATA, KEYS, WORK
from qkms_chaos.bench.measure import profiling, wrk
from qkms_chaos.bench.measure.figures import Cost, median_cost
from qkms_chaos.bench.measure.load import CallsRefused
from qkms_client import Client, load_profile
from qkms_dev.cluster.failures import FAILURES, exit_with_error
from qkms_dev.cluster.layout import open_layout

CLUSTER = "cluster"
PARTS = (*WORK, SDK, AUDIT, CLUSTER, PROGRAMS, OVERLOAD)
OUTSTANDING = 64
MIB = 1 << 20
ROTATED_KEYS = tuple(f"bench-{n}" for n in range(16))
TITLES = {TRANSIT: "transit API", CRYPTO: "crypto port"}


@dataclass(frozen=True)
class Settings:
    """What to measure, and for how long. `profile`: a folder for profiles of the node."""

    parts: Sequence[str] = PARTS
    targets: Sequence[str] = TARGETS
    seconds: float = 2.0
    repetitions: int = 3
    connections: int = 32
    profile: Path | None = None
    uses_wrk: bool = False


@dataclass(frozen=True)
class Cell:
    """The median cost at one target, and the median ratio of its CPU time to the peer's in the same repetition."""

    cost: Cost
    ratio: float | None


Rows = dict[str, dict[str, Cell]]


@click.command("bench-api")
@click.option("--json", "as_json", is_flag=True, help="Print the figures as JSON; progress goes to stderr.")
@click.option("--seconds", type=Duration(0.1, 60), default=2.0, show_default=True, help="Duration of each load.")
@click.option(
    "--repetitions",
    type=click.IntRange(1),
    default=3,
    show_default=True,
    help="Number of loads per figure; the median is reported.",
)
@click.option(
    "--only",
    multiple=True,
    type=click.Choice(PARTS),
    metavar="PART",
    help=f"Run only this part; repeatable. The parts are {', '.join(PARTS)}.",
)
@click.option("--no-cluster", is_flag=True, help="Skip the parts that need three nodes.")
@click.option(
    "--target",
    multiple=True,
    type=click.Choice(TARGETS),
    help="Load only this listener; repeatable. `vault` is the installed Vault or OpenBao.",
)
@click.option(
    "--connections",
    type=click.IntRange(1, 500),
    default=32,
    show_default=True,
    help="Number of connections, each with one call in flight.",
)
@click.option(
    "--wrk",
    "uses_wrk",
    is_flag=True,
    help="Load both transit APIs with wrk, for whole seconds. It cannot load the crypto port.",
)
@click.option(
    "--profile",
    type=DiskPath(file_okay=False),
    help="Also profile the node under each load, and keep the stacks in this folder. Needs py-spy and root.",
)
def bench_api_command(
    as_json: bool,
    seconds: float,
    repetitions: int,
    only: tuple[str, ...],
    no_cluster: bool,
    target: tuple[str, ...],
    connections: int,
    uses_wrk: bool,
    profile: Path | None,
) -> None:
    """Measure server CPU time per call at the transit API and the crypto port of one node, next to Vault or
    OpenBao if one is installed. The part `cluster` measures three nodes, next to three such servers.
    The part `sdk` measures client and server together, next to hvac, aiohttp and Tink.
    The part `audit` measures queries of a small and a large audit log.
    The part `programs` measures the start of the SDK and of `qkms encrypt`, next to hvac and `vault`.
    The part `overload` creates keys at one and three times the capacity, once each for 15 times `--seconds`.

    \b
    examples:
      qkms-chaos bench-api --no-cluster --seconds 5
      qkms-chaos bench-api --only encrypt --only hmac --seconds 1
      qkms-chaos bench-api --only hmac --target transit --profile var/profiles
    """
    parts = [part for part in only or PARTS if not (no_cluster and part in (CLUSTER, OVERLOAD))]
    settings = Settings(parts, target or TARGETS, seconds, repetitions, connections, profile, uses_wrk)
    progress = Console(stderr=True)
    peer = installed() if PEER in settings.targets else None
    if peer is None and PEER in settings.targets:
        progress.print(
            "no comparison: it needs `vault` or `bao` on PATH; in a checkout, `make others` installs Vault"
        )
    try:
        with tempfile.TemporaryDirectory(prefix="qkms-bench-") as folder:
            single, cluster = bench_api(Path(folder), settings, peer, progress.print)
            programs = {}
            if PROGRAMS in parts:
                programs = bench_programs(Path(folder) / PROGRAMS, peer, repetitions, progress.print)
            surges = {}
            if OVERLOAD in parts:
                surges = bench_overload(Path(folder) / OVERLOAD, peer, seconds, progress.print)
    except (*FAILURES, VaultFailed, CallsRefused, profiling.ProfileFailed) as error:
        exit_with_error(progress, error)
    if as_json:
        work = {
            title: {"ours": asdict(row[OURS].cost), "theirs": asdict(row[PEER].cost) if PEER in row else None}
            for title, row in cluster.items()
        }
        result = {"peer": peer and peer.name, "load": os.getloadavg(), "single_node": single, "work": work}
        click.echo(json.dumps(result | {PROGRAMS: programs, OVERLOAD: surges}, indent=2, default=asdict))
        return
    for rows in filter(None, (single, cluster)):
        Console(width=100).print(_table(rows, peer.name if peer else ""))
    if programs:
        Console(width=100).print(format_programs(programs))
    if surges:
        Console(width=100).print(format_overload(surges))


def bench_api(
    folder: Path, settings: Settings, peer: Path | None, progress: Callable[[object], object] = lambda _: None
) -> tuple[Rows, Rows]:
    """Returns the rows of one node and of the cluster. `peer`: see `vault.installed`. Raises if any call fails."""
    if settings.profile is not None:
        profiling.find_profiler()
    if settings.uses_wrk:
        wrk.find()
    single: Rows = {}
    with ExitStack() as stack:
        keys = {name: key.in_vault for name, key in KEYS.items()}
        if set(settings.parts) & {*WORK, SDK}:
            vault = stack.enter_context(Vault(peer, folder / "peer", keys)) if peer else None
            with single_node(folder / "node") as ours:
                theirs = {PEER: transit_target(vault.endpoint, vault.token)} if vault else {}
                targets = {
                    name: replace(each, uses_wrk=settings.uses_wrk and not each.endpoint.grpc)
                    for name, each in (theirs | ours).items()
                    if name in settings.targets
                }
                single = _measure(_single_node_loads(targets, settings), settings.repetitions, progress)
                if settings.profile is not None:
                    _profile(targets, settings, settings.profile, progress)
                if SDK in settings.parts:
                    profile = load_profile(open_layout(folder / "node", nodes=1).service_profile("payments"))
                    with sdk_loads(profile, ours[CRYPTO].endpoint.pids[0], vault, settings.seconds) as loads:
                        single |= _measure(loads, settings.repetitions, progress)
        if AUDIT in settings.parts:
            single |= _measure_audit(folder / AUDIT, settings, progress)
    return single, _measure_cluster(folder, settings, peer, progress) if CLUSTER in settings.parts else {}


def _single_node_loads(targets: Mapping[str, Target], settings: Settings) -> Loads:
    return {
        work.title: {
            name: partial(target.measure, work, settings.connections, settings.seconds)
            for name, target in targets.items()
        }
        for part, work in WORK.items()
        if part in settings.parts
    }


def _measure_audit(folder: Path, settings: Settings, progress: Callable[[object], object]) -> Rows:
    """Uses a node of its own, so that the other parts do not change the size of its log."""
    rows: Rows = {}
    with single_node(folder) as targets:
        layout = open_layout(folder, nodes=1)
        with (
            Client(load_profile(layout.profile)) as operator,
            Client(load_profile(layout.service_profile("payments"))) as service,
        ):
            files = next(folder.rglob("calls-*")).parent
            for loads in audit_loads(operator, service, targets[TRANSIT], files, settings.seconds):
                rows |= _measure(loads, settings.repetitions, progress)
    return rows


def _measure_cluster(
    folder: Path, settings: Settings, peer: Path | None, progress: Callable[[object], object]
) -> Rows:
    seconds = settings.seconds
    with (
        Vault(peer, folder / "peers", {name: {} for name in ROTATED_KEYS}, 3) if peer else nullcontext() as vault,
        calls_to_a_cluster(folder / "cluster", ROTATED_KEYS) as calls,
    ):
        sides = {PEER: (vault.endpoint, vault.token)} if vault else {}
        sides[OURS] = calls.transit, calls.token
        idle: Loads = {
            "an idle second": {name: partial(stay_idle, side[0], seconds) for name, side in sides.items()}
        }
        rows = _measure(idle, settings.repetitions, progress)
        loads: Loads = {
            "Encrypt, 64 at a time": {OURS: partial(calls.single, DATA, OUTSTANDING, seconds)},
            "64 at a time over one stream": {OURS: partial(calls.stream, DATA, OUTSTANDING, seconds)},
            "renewals of a leased key, 64 at a time": {OURS: partial(calls.renew, OUTSTANDING, seconds)},
        }
        for title, keys in (
            ("RotateKey, 16 at a time", ROTATED_KEYS),
            ("RotateKey, one at a time", ROTATED_KEYS[:1]),
        ):
            loads[title] = {PEER: partial(vault.rotate, keys, seconds)} if vault else {}
            loads[title][OURS] = partial(calls.rotate, len(keys), seconds)
        for connections in (16, 1):
            loads[f"new keys through transit, {connections} at a time"] = {
                name: partial(create_keys, *side, connections, seconds) for name, side in sides.items()
            }
        return rows | _measure(loads, settings.repetitions, progress)


def _measure(loads: Loads, repetitions: int, progress: Callable[[object], object]) -> Rows:
    """The targets of a row take turns, so that other load on the machine hits them alike."""
    costs = {title: {name: list[Cost]() for name in row} for title, row in loads.items()}
    for repetition in range(repetitions):
        progress(f"repetition {repetition + 1} of {repetitions}")
        for title, row in loads.items():
            for name, load in row.items():
                costs[title][name].append(load())
    return {
        title: {
            name: Cell(median_cost(own), _ratio(own, row.get(_find_peer(row), ()))) for name, own in row.items()
        }
        for title, row in costs.items()
    }


def _find_peer(row: Mapping[str, object]) -> str:
    return next((name for name in row if name not in (OURS, TRANSIT, CRYPTO)), "")


def _ratio(ours: Sequence[Cost], theirs: Sequence[Cost]) -> float | None:
    ratios = [one.cpu_us / other.cpu_us for one, other in zip(ours, theirs, strict=False) if other.cpu_us]
    return median(ratios) if ratios else None


def _profile(
    targets: Mapping[str, Target], settings: Settings, folder: Path, progress: Callable[[object], object]
) -> None:
    folder.mkdir(parents=True, exist_ok=True)
    for part, work in WORK.items():
        for name, target in targets.items():
            if part in settings.parts and name != PEER:
                file = folder / f"{part}-{name}.txt"
                load = partial(target.measure, work, settings.connections)
                profiling.record(target.endpoint.pids[0], file, math.ceil(settings.seconds), load)
                progress(profiling.summarize(file))


def _table(rows: Rows, peer: str) -> Table:
    names = {name for row in rows.values() for name in row}
    titles = {name: peer if name == PEER else TITLES.get(name, name) for name in names}
    groups = {
        f"{titles[name]} {cell.cost.group}"
        for row in rows.values()
        for name, cell in row.items()
        if cell.cost.group
    }
    table = Table("work", "done by", caption=f"key exchange: {', '.join(sorted(groups))}" if groups else None)
    for column in ("CPU, µs", "x peer", "per second", "p99, ms", "peak, MiB"):
        table.add_column(column, justify="right")
    for title, row in rows.items():
        for place, (name, cell) in enumerate(row.items()):
            cost = cell.cost
            ratio = f"{cell.ratio:.2f}" if cell.ratio and name != _find_peer(row) else ""
            figures = f"{cost.per_s:,.0f}", f"{cost.p99_ms:,.0f}", f"{cost.peak_bytes / MIB:,.0f}"
            table.add_row("" if place else title, titles[name], f"{cost.cpu_us:,.1f}", ratio, *figures)
        table.add_section()
    return table
