"""Measures the time and the peak memory of a restore, at a real node and in the command.

    python scripts/bench_restore.py FOLDER --keys 100000
    python scripts/bench_restore.py FOLDER --keys 1000 --files 100000

The first run creates the keys through the API, and keeps their backup in FOLDER. Later runs reuse it, so that the
Pythons of two releases can be compared. `--files` adds the small files that an offsite bucket would have kept from
before that backup.
"""

import argparse
import asyncio
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import pairwise
from pathlib import Path

from qkms.audit import number_of
from qkms.backups.parts import name_part
from qkms.backups.segment_files import list_paths, name_segment, read_segment
from qkms.crypto import segment
from qkms.fs import lookup
from qkms.positions import Position
from qkms_chaos.bench.measure.machine import memory
from qkms_client import AsyncClient, load_profile
from qkms_client.backups.inventory import take_inventory
from qkms_dev.cluster.driver import Cluster
from qkms_dev.cluster.layout import open_layout
from qkms_dev.cluster.waits import NotYet, wait_for
from qkms_dev.cluster.world import World, world_of

PARTS = 700
"""The small files of one log that a bucket gains in an hour, at a change per second."""
FRAME_BYTES = 2_500


def main() -> None:
    """Prints the figures of a dry run, and of the restore that follows it."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("folder", type=lambda text: Path(text).absolute())
    parser.add_argument("--keys", type=int, default=1_000)
    parser.add_argument("--versions", type=int, default=1)
    parser.add_argument("--files", type=int, default=0)
    options = parser.parse_args()
    backups = options.folder / "backups"
    shares = options.folder / "shares.txt"
    if not lookup.exists(shares):
        shares.write_text(_make_backup(backups, options.keys, options.versions))
    for hour in range(options.files // (2 * PARTS)):
        _add_old_files(backups, hour)
    with tempfile.TemporaryDirectory(dir=options.folder) as new, _run_node(Path(new) / "backups") as world:
        program = Path(sys.executable).with_name("qkms")
        command: list[str | Path] = [
            program,
            "--profile",
            world.cluster.layout.profile,
            "backup",
            "restore",
            backups,
            "--timeout=10m",
            "--ignore-signature",  # The new node has another CA.
        ]
        for name, more in (("dry run", ["--dry-run"]), ("restore", [])):
            print(f"{name}: {_measure([*command, *more], shares)}; {_describe_memory(world)}", flush=True)
        _wait_for_backup(Path(new) / "backups", options.keys)
        print(f"after the next backup: {_describe_memory(world)}")


def _measure(command: list[str | Path], shares: Path) -> str:
    begun = os.times()
    peak = 0
    with shares.open() as typed, subprocess.Popen(command, stdin=typed, stdout=subprocess.DEVNULL) as process:
        while process.poll() is None:
            with suppress(KeyError):  # it has just ended
                peak = memory(process.pid).peak_bytes
            time.sleep(0.05)
    if process.returncode:
        sys.exit("the restore failed")
    _, _, user_s, system_s, elapsed_s = (now - then for now, then in zip(os.times(), begun, strict=True))
    return f"{elapsed_s:.1f} s; the command took {user_s + system_s:.1f} s of CPU and {peak >> 20} MiB"


@contextmanager
def _run_node(backups: Path) -> Iterator[World]:
    backups.mkdir(parents=True)
    layout = open_layout(backups.parent / "cluster", 1)
    settings = {"backup": {"dir": str(backups)}, "root": {"policy": "pqc_only"}, "log": {"level": "warning"}}
    with Cluster(layout, None, dict.fromkeys(layout.nodes, settings)) as cluster:
        cluster.start()
        with world_of(cluster) as world:
            world.observer.wait_root(1)
            yield world


def _describe_memory(world: World) -> str:
    [used] = (memory(process.pid) for process in world.cluster.nodes.values())
    return f"the node has {used.resident_bytes >> 20} MiB, after a peak of {used.peak_bytes >> 20}"


def _make_backup(backups: Path, keys: int, versions: int) -> str:
    """Returns the shares that open it."""
    names = (f"key-{number:07d}" for number in range(keys))

    async def create(client: AsyncClient) -> None:
        for name in names:
            await client.create_key(name, timeout=60)
            for version in range(1, versions):
                await client.rotate_key(name, expected_primary_version=version, timeout=60)

    async def create_all() -> None:
        async with AsyncClient(load_profile(world.cluster.layout.profile)) as client:
            await asyncio.gather(*(create(client) for _ in range(128)))

    with _run_node(backups) as world:
        asyncio.run(create_all())
        shares = world.operator.init_recovery(3, 2)
        _wait_for_backup(backups, keys)
        world.operator.create_key("in-a-segment")
        _wait_for_backup(backups, keys + 1)
        print(f"before the loss: {_describe_memory(world)}")
    return "\n".join(shares.texts[:2])


def _wait_for_backup(backups: Path, keys: int) -> None:
    def probe() -> None:
        if not any(
            reach.key_count >= keys for each in take_inventory(backups).histories for reach in each.reaches
        ):
            raise NotYet(f"{backups} lacks keys")

    wait_for("a backup", probe, 600)


def _add_old_files(backups: Path, hour: int) -> None:
    """Adds one segment and one audit log, each as small parts and as their joined file."""
    real = read_segment(list_paths(backups / "segments")[0])
    assert real is not None
    real.header.node_id = f"old-{hour}"
    preamble = segment.preamble(real.header.SerializeToString())
    cipher = segment.FrameCipher(bytes(32), bytes(32), preamble)  # a restore decrypts no frame before its backup
    places = [Position(1, number, number.to_bytes(16)) for number in range(PARTS + 1)]
    frames = [cipher.encrypt(bytes(FRAME_BYTES), *pair, real.last.time_ms, 1, 1) for pair in pairwise(places)]
    _write_parts(backups / "segments", name_segment(real.header, preamble), ".segment", 1, preamble, frames)
    audit = lookup.list_folder(backups / "audit", "*.jsonl")[0]
    lines = audit.read_bytes().splitlines(keepends=True)[:PARTS]
    stem = audit.name.rpartition("@")[0].replace("@node-1", f"@old-{hour}")
    _write_parts(audit.parent, stem, ".jsonl", number_of(lines[0]), b"", lines)


def _write_parts(folder: Path, stem: str, suffix: str, first: int, header: bytes, pieces: list[bytes]) -> None:
    joined = name_part(folder, stem, first, first + len(pieces) - 1, suffix).path
    if lookup.exists(joined):
        return
    for number, piece in enumerate(pieces, first):
        name_part(folder, stem, number, number, suffix).path.write_bytes(header + piece)
    joined.write_bytes(header + b"".join(pieces))


if __name__ == "__main__":
    main()
