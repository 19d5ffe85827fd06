"""The part `programs` of `bench-api`: what a short-lived client costs, next to hvac and the `vault` command.

Each figure covers a whole process, from its start to its exit, with compiled modules in the cache.
"""

import base64
import os
import subprocess
import sys
import sysconfig
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from importlib.util import find_spec
from pathlib import Path
from statistics import median

from rich.table import Table

from qkms_chaos.bench.api.servers import single_node
from qkms_chaos.bench.api.vault import OFFLINE, Vault
from qkms_chaos.bench.api.work import DATA, KEYS
from qkms_chaos.bench.measure.load import CallsRefused
from qkms_dev.cluster.layout import open_layout

PROGRAMS = "programs"
RUNS = 5
"""Runs of each program per repetition."""
KEY = "aes"

# Linux counts a parent's memory into the peak of its child, so a small process starts the program.
_LAUNCHER = """
import os, sys
quiet = [(os.POSIX_SPAWN_OPEN, 1, os.devnull, os.O_WRONLY, 0)]
_, status, used = os.wait4(os.posix_spawn(sys.argv[1], sys.argv[1:], os.environ, file_actions=quiet), 0)
print(used.ru_utime + used.ru_stime, used.ru_maxrss)
sys.exit(status != 0)
"""
_SDK = "from qkms_client import Client"
_SDK_CALL = f"""
with Client.from_profile() as client:
    client.encrypt({KEY!r}, {DATA!r})
"""
_HVAC = "from hvac import Client"
_HVAC_CALL = f"""
Client().secrets.transit.encrypt_data({KEY!r}, {base64.b64encode(DATA).decode()!r})
"""


@dataclass(frozen=True)
class Program:
    """A command line, and what it reads from stdin."""

    arguments: Sequence[str]
    stdin: bytes = b""


@dataclass(frozen=True)
class Usage:
    """The CPU time and the peak memory of a process."""

    cpu_ms: float
    peak_mib: float


@dataclass(frozen=True)
class Comparison:
    """The median usage of our program and of the peer's.

    `ratio` is our CPU time divided by the peer's in the following run. It and `theirs` are None if the peer is not
    installed.
    """

    ours: Usage
    peer: str
    theirs: Usage | None
    ratio: float | None


def bench_programs(
    folder: Path, peer: Path | None, repetitions: int, progress: Callable[[object], object]
) -> dict[str, Comparison]:
    """Returns the rows by title. `peer`: see `vault.installed`. Raises CallsRefused if a program fails."""
    with single_node(folder / "node"):
        profile = open_layout(folder / "node", nodes=1).service_profile("payments")
        # Nothing else is inherited: a proxy or a setting of Python would change the figures.
        environment = {"PATH": os.defpath, "HOME": str(folder), "QKMS_PROFILE": str(profile), **OFFLINE}
        if peer is None:
            return _compare_all(None, environment, repetitions, progress)
        with Vault(peer, folder / "peer", {KEY: KEYS[KEY].in_vault}) as vault:
            return _compare_all(peer, environment | vault.client_variables, repetitions, progress)


def measure_program(program: Program, environment: Mapping[str, str]) -> Usage:
    """Runs a program once. Raises CallsRefused if it fails."""
    command = [sys.executable, "-I", "-S", "-c", _LAUNCHER, *program.arguments]
    done = subprocess.run(command, input=program.stdin, env=environment, capture_output=True, check=False)
    if done.returncode:
        raise CallsRefused(f"{program.arguments[0]} failed: {done.stderr.decode(errors='replace')[-300:]}")
    cpu_s, peak_kib = map(float, done.stdout.split())
    return Usage(cpu_s * 1000, peak_kib / 1024)


def format_programs(rows: Mapping[str, Comparison]) -> Table:
    """The rows as a table."""
    table = Table("program", "peer")
    for column in ("qkms\nCPU, ms", "peer\nCPU, ms", "x peer", "qkms\npeak, MiB", "peer\npeak, MiB"):
        table.add_column(column, justify="right")
    for title, row in rows.items():
        cpu, peak = (f"{row.theirs.cpu_ms:.0f}", f"{row.theirs.peak_mib:.0f}") if row.theirs else ("", "")
        ratio = f"{row.ratio:.2f}" if row.ratio else ""
        table.add_row(title, row.peer, f"{row.ours.cpu_ms:.0f}", cpu, ratio, f"{row.ours.peak_mib:.0f}", peak)
    return table


def _compare_all(
    peer: Path | None, environment: Mapping[str, str], repetitions: int, progress: Callable[[object], object]
) -> dict[str, Comparison]:
    has_hvac = find_spec("hvac") is not None
    encrypt = Program([str(Path(sysconfig.get_path("scripts")) / "qkms"), "encrypt", KEY, "--base64"], DATA)
    write = ["write", "-field=ciphertext", f"transit/encrypt/{KEY}", "plaintext=-"]
    pairs = {
        "import the SDK's client": (_python(_SDK), "hvac", _python(_HVAC) if has_hvac else None),
        "import it, connect and encrypt": (
            _python(_SDK + _SDK_CALL),
            "hvac",
            _python(_HVAC + _HVAC_CALL) if has_hvac and peer else None,
        ),
        "qkms encrypt": (
            encrypt,
            f"{peer.name if peer else 'vault'} write",
            Program([str(peer), *write], base64.b64encode(DATA)) if peer else None,
        ),
    }
    rows = {}
    for title, (ours, name, theirs) in pairs.items():
        progress(title)
        programs = [ours, theirs] if theirs else [ours]
        # The programs take turns, so that other load hits them alike. The first run fills the caches.
        _, *runs = (
            [measure_program(each, environment) for each in programs] for _ in range(RUNS * repetitions + 1)
        )
        own, *other = map(_median_usage, zip(*runs, strict=True))
        ratio = median(run[0].cpu_ms / run[1].cpu_ms for run in runs) if theirs else None
        rows[title] = Comparison(own, name, other[0] if other else None, ratio)
    return rows


def _python(code: str) -> Program:
    return Program([sys.executable, "-c", code])


def _median_usage(runs: Sequence[Usage]) -> Usage:
    return Usage(median(run.cpu_ms for run in runs), median(run.peak_mib for run in runs))
