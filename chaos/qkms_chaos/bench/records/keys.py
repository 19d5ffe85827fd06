"""Measures a cluster of three real nodes with many keys: start-up, listings, rotation, a new root epoch, memory.

Keys are created and rotated through the API, as a service would do it, so the ledger, journal and snapshots are
those of a real node. One caller encrypts during every phase; its latencies show whether the node ever blocks.
The nodes share a backup folder.
"""

import asyncio
import json
import re
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path

import click
import httpx
from rich.console import Console
from rich.progress import Progress
from rich.table import Table

from qkms_chaos.bench.measure.figures import Latencies, latencies_of
from qkms_chaos.bench.measure.machine import cpu_s, describe, memory
from qkms_chaos.bench.records.frames import FrameCost, measure_frames
from qkms_client import AsyncClient, load_profile
from qkms_dev.cluster.driver import Cluster
from qkms_dev.cluster.failures import FAILURES, exit_with_error
from qkms_dev.cluster.layout import open_layout
from qkms_dev.cluster.network import HOST
from qkms_dev.cluster.ports import free_ports
from qkms_dev.cluster.waits import NotYet, wait_for
from qkms_dev.cluster.world import World, world_of

VERSIONS = 3
OUTSTANDING = 128
PROBE = "probe"
PROBE_PERIOD_S = 0.01
SCRAPE_PERIOD_S = 0.5
IDLE_S = 5.0
ROTATIONS = 200
PAGE = 100
PAGES = 50
RARE = 1_000
"""One key in this many has the label that the filtered listing asks for."""
REWRAP_TIMEOUT_S = 1_200.0
START_TIMEOUT_S = 120.0


@dataclass(frozen=True)
class Phase:
    """A phase. `calls`: latencies of its own calls; `encrypts`: latencies of the concurrent encrypts."""

    what: str
    seconds: float
    calls: Latencies | None
    encrypts: Latencies


@dataclass
class KeysResult:
    """The result of `bench-keys`. Sizes are in bytes, and durations in seconds.

    Attributes:
        bytes_per_key: The growth of a node's resident memory per key.
        start_cpu_s: The CPU time of a restart after all changes.
        empty_start_cpu_s: The same before the keys were created.
        buffered_bytes: The largest size of the changes that waited for one node's backup folder.
        unwritten_s: The longest time that a change waited for it.
    """

    keys: int
    machine: dict[str, str] = field(default_factory=describe)
    mutations_per_s: float = 0.0
    bytes_per_key: float = 0.0
    start_s: float = 0.0
    start_cpu_s: float = 0.0
    empty_start_cpu_s: float = 0.0
    rewrapped_per_s: float = 0.0
    buffered_bytes: float = 0.0
    unwritten_s: float = 0.0
    frame: FrameCost | None = None
    phases: list[Phase] = field(default_factory=list)


@click.command("bench-keys")
@click.option(
    "--keys",
    type=click.IntRange(10),
    default=100_000,
    show_default=True,
    help="Number of keys, each with three versions.",
)
@click.option("--frames-only", is_flag=True, help="Start no cluster; measure only the backup of a rotation.")
@click.option("--json", "as_json", is_flag=True, help="Print the result as JSON.")
def bench_keys_command(keys: int, frames_only: bool, as_json: bool) -> None:
    """Measure a cluster of three nodes with many keys of three versions each.

    Creating 100,000 keys takes 300,000 mutations, about ten minutes.

    \b
    example:  qkms-chaos bench-keys --keys 5000
    """
    try:
        with (
            tempfile.TemporaryDirectory(prefix="qkms-bench-", dir=".") as folder,
            Progress(console=Console(stderr=True)) as progress,
        ):
            result = KeysResult(keys) if frames_only else bench_keys(Path(folder) / "cluster", keys, progress)
            result.frame = measure_frames(keys, progress)
    except FAILURES as error:
        exit_with_error(Console(stderr=True), error)
    if as_json:
        click.echo(json.dumps(asdict(result), indent=2))
    else:
        _show(Console(), result)


def bench_keys(folder: Path, keys: int, progress: Progress) -> KeysResult:
    """Runs the benchmark on a new cluster in `folder`. Raises QkmsError or WaitExpired when something fails."""
    result = KeysResult(keys)
    layout = open_layout(folder)
    (backups := folder.absolute() / "backups").mkdir(parents=True)
    metrics = f"{HOST}:{free_ports(1)[0]}"
    overrides = {node: {"backup": {"dir": str(backups)}} for node in layout.nodes}
    overrides[layout.nodes[0]]["metrics"] = {"listen": metrics}
    with Cluster(layout, None, overrides) as cluster:
        cluster.start()
        with world_of(cluster) as world:
            world.observer.wait_root(1)
            world.operator.init_recovery(3, 2)
            world.payments.create_key(PROBE)
            _, result.empty_start_cpu_s = _restart(world)
            empty = _resident(cluster)
            asyncio.run(_measure_with_backups(world, result, progress, metrics))
            result.bytes_per_key = (_resident(cluster) - empty) / keys
            result.start_s, result.start_cpu_s = _restart(world)
    return result


async def _measure_with_backups(world: World, result: KeysResult, progress: Progress, metrics: str) -> None:
    measuring = asyncio.create_task(_measure(world, result, progress))
    async with httpx.AsyncClient(trust_env=False, timeout=60) as http:
        while not (await asyncio.wait([measuring], timeout=SCRAPE_PERIOD_S))[0]:
            values = dict(
                re.findall(r"(?m)^qkms_backup_(\w+) (\S+)", (await http.get(f"http://{metrics}/metrics")).text)
            )
            result.buffered_bytes = max(result.buffered_bytes, float(values["buffered_bytes"]))
            result.unwritten_s = max(result.unwritten_s, float(values["unwritten_seconds"]))
    await measuring


async def _measure(world: World, result: KeysResult, progress: Progress) -> None:
    profile = replace(load_profile(world.cluster.layout.service_profile("payments")), pin_endpoints=True)
    async with AsyncClient(profile) as client, AsyncClient(profile, streams=False) as prober:
        phase = _Phases(prober, result)
        async with phase("idle, no keys"):
            await asyncio.sleep(IDLE_S)
        begun = time.monotonic()
        await _fill(client, result.keys, progress)
        result.mutations_per_s = result.keys * VERSIONS / (time.monotonic() - begun)
        async with phase("idle, all keys created"):
            await asyncio.sleep(IDLE_S)
        async with phase(f"pages of {PAGE} keys") as timed:
            pages = client.list_keys(page_size=PAGE)
            for _ in range(min(PAGES, result.keys // PAGE)):
                await timed(lambda: _take(pages, PAGE))
        async with phase(f"keys with a label that one in {RARE} has") as timed:
            await timed(lambda: _all(client.list_keys(labels={"rare": "yes"})))
        async with phase("versions of a key") as timed:
            for number in range(min(ROTATIONS, result.keys)):
                await timed(lambda number=number: client.list_versions(_name(number)))  # type: ignore[misc]
        async with phase("rotations") as timed:
            for number in range(min(ROTATIONS, result.keys)):
                await timed(lambda number=number: client.rotate_key(_name(number)))  # type: ignore[misc]
        async with phase("rewrapping after a new root epoch"):
            seconds = await asyncio.to_thread(_new_epoch, world)
        result.rewrapped_per_s = result.keys * VERSIONS / seconds


Timed = Callable[[Callable[[], Awaitable[object]]], Awaitable[None]]


class _Phases:
    """Times the work done inside a phase, and concurrent encrypts."""

    def __init__(self, prober: AsyncClient, result: KeysResult) -> None:
        self._prober = prober
        self._result = result

    @asynccontextmanager
    async def __call__(self, what: str) -> AsyncIterator[Timed]:
        calls: list[float] = []
        encrypts: list[float] = []

        async def timed(work: Callable[[], Awaitable[object]]) -> None:
            begun = time.perf_counter()
            await work()
            calls.append(time.perf_counter() - begun)

        ended = asyncio.Event()

        async def probe() -> None:
            # Waits for the last encrypt: it may be the one that was blocked.
            while not ended.is_set():
                begun = time.perf_counter()
                await self._prober.encrypt(PROBE, b"beside it")
                encrypts.append(time.perf_counter() - begun)
                await asyncio.sleep(PROBE_PERIOD_S)

        probing = asyncio.create_task(probe())
        begun = time.monotonic()
        await asyncio.sleep(0)
        try:
            yield timed
        finally:
            seconds = time.monotonic() - begun
            ended.set()
            await probing
        summary = latencies_of(calls) if calls else None
        self._result.phases.append(Phase(what, seconds, summary, latencies_of(encrypts)))


async def _fill(client: AsyncClient, keys: int, progress: Progress) -> None:
    task = progress.add_task("creating and rotating keys", total=keys)
    numbers = iter(range(keys))

    async def work() -> None:
        for number in numbers:
            labels = {"rare": "yes"} if number % RARE == 0 else {"app": "bench"}
            await client.create_key(_name(number), labels=labels, timeout=60)
            for version in range(1, VERSIONS):
                await client.rotate_key(_name(number), expected_primary_version=version, timeout=60)
            progress.advance(task)

    async with asyncio.TaskGroup() as group:
        for _ in range(OUTSTANDING):
            group.create_task(work())


def _name(number: int) -> str:
    return f"key-{number:07d}"


async def _take(pages: AsyncIterator[object], count: int) -> None:
    for _ in range(count):
        await anext(pages)


async def _all(found: AsyncIterator[object]) -> int:
    return len([key async for key in found])


def _new_epoch(world: World) -> float:
    """Seconds from the activation of a new epoch until no version is wrapped under an older one."""
    epoch = world.new_root_epoch()
    begun = time.monotonic()

    def probe() -> None:
        uses = world.operator.status(timeout=30).epoch_uses
        left = sum(use.version_count for use in uses if use.epoch < epoch)
        if left:
            raise NotYet(f"{left} versions are not yet under epoch {epoch}")

    wait_for("all versions to be rewrapped", probe, REWRAP_TIMEOUT_S)
    return time.monotonic() - begun


def _restart(world: World) -> tuple[float, float]:
    """Returns the seconds from the start of a node's process until it agrees with the others, and its CPU time."""
    follower = world.others(world.observer.wait_leader())[0]
    process = world.cluster.nodes[follower]
    process.terminate()
    begun = time.monotonic()
    world.cluster.start_members([follower], START_TIMEOUT_S)
    world.observer.wait_agreement(timeout_s=START_TIMEOUT_S)
    return time.monotonic() - begun, cpu_s(world.cluster.nodes[follower].pid)


def _resident(cluster: Cluster) -> int:
    return max(memory(process.pid).resident_bytes for process in cluster.nodes.values())


def _show(console: Console, result: KeysResult) -> None:
    if result.frame is not None:
        size = result.frame.size
        ms = result.frame.ms
        console.print(f"with {result.keys:,} keys, a rotation's frame has {size:,.0f} bytes and takes {ms:.3f} ms")
    if not result.phases:
        return
    console.print(
        f"changes for the backup folder took up to {result.buffered_bytes / 2**20:.1f} MiB, "
        f"and waited up to {result.unwritten_s:.1f} s"
    )
    console.print(
        f"{result.keys:,} keys of {VERSIONS} versions; {result.mutations_per_s:,.0f} mutations/s; "
        f"{result.bytes_per_key:,.0f} bytes of a node's memory for each key; "
        f"a node starts in {result.start_s:.1f} s; {result.rewrapped_per_s:,.0f} versions rewrapped/s"
    )
    console.print(
        f"that start takes {result.start_cpu_s:.1f} s of CPU time, "
        f"and {result.empty_start_cpu_s:.1f} s without the keys"
    )
    titles = ("while", "seconds", "calls", "p50 ms", "p99 ms", "max ms", "encrypt p50", "p99", "max")
    table = Table(*titles)
    for p in result.phases:
        calls = (f"{p.calls.count}", *_ms(p.calls)) if p.calls else ("", "", "", "")
        table.add_row(p.what, f"{p.seconds:.1f}", *calls, *_ms(p.encrypts))
    console.print(table)


def _ms(found: Latencies) -> tuple[str, str, str]:
    return f"{found.p50_ms:.1f}", f"{found.p99_ms:.1f}", f"{found.max_ms:.0f}"
