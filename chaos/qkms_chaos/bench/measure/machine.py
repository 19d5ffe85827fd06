"""Describes the benchmark's machine: CPU, versions, sync times of this disk, resources used by processes.

Reads /proc, so it works on Linux only.
"""

import os
import platform
import ssl
import sys
import time
from contextlib import suppress
from dataclasses import dataclass
from importlib.metadata import version
from pathlib import Path

from qkms_chaos.bench.measure.figures import Spread, spread_of

KIB = 1024
PREALLOCATED = 4 << 20
_TICKS = slice(11, 15)  # of /proc/PID/stat after the name: user and system time, and those of ended children


def describe() -> dict[str, str]:
    """Names and versions; `load` is the load average before the benchmark began."""
    return {
        "cpu": f"{os.cpu_count()} x {_cpu_model()}",
        "kernel": f"{platform.system()} {platform.release()}",
        "python": f"{platform.python_implementation()} {platform.python_version()}",
        "openssl": ssl.OPENSSL_VERSION,
        "pysyncobj": version("pysyncobj"),
        "load": " ".join(f"{load:.1f}" for load in os.getloadavg()),
    }


def fdatasync_times(folder: Path, size: int, count: int) -> dict[str, Spread]:
    """Times `count` writes of `size` bytes, each synced, to a growing file and to a preallocated one."""
    return {
        "growing": _sync_each(folder / "growing", size, count, 0),
        "preallocated": _sync_each(folder / "preallocated", size, count, PREALLOCATED),
    }


def cpu_s(pid: int) -> float:
    """Seconds of CPU time used by a process, with all its threads and child processes."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    used = sum(map(int, fields[_TICKS])) / os.sysconf("SC_CLK_TCK")
    for thread in Path(f"/proc/{pid}/task").iterdir():
        with suppress(FileNotFoundError, ProcessLookupError):  # the thread or a child has just ended
            used += sum(cpu_s(int(child)) for child in (thread / "children").read_text().split())
    return used


@dataclass(frozen=True)
class Memory:
    """Resident memory of one process in bytes: now, and the peak since the last reset."""

    resident_bytes: int
    peak_bytes: int


def memory(pid: int | str) -> Memory:
    """Reads VmRSS and VmHWM."""
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    sizes = {name: rest.split()[0] for name, _, rest in (line.partition(":") for line in lines) if rest.strip()}
    return Memory(int(sizes["VmRSS"]) * KIB, int(sizes["VmHWM"]) * KIB)


def reset_peak(pid: int) -> None:
    """Resets VmHWM to the current resident size."""
    Path(f"/proc/{pid}/clear_refs").write_text("5")


class CpuMeter:
    """Measures, from its creation on, the CPU time that other programs use on this machine."""

    def __init__(self) -> None:
        self._begun = time.monotonic()
        self._busy = _busy_s()
        self._own = _own_s()

    def used_by_others(self) -> float:
        """Average number of cores used by others; exact once every process of the benchmark has ended."""
        used = (_busy_s() - self._busy) - (_own_s() - self._own)
        return max(0.0, used / (time.monotonic() - self._begun))


def _busy_s() -> float:
    user, nice, system, _, _, interrupts, soft, steal = Path("/proc/stat").read_text().split()[1:9]
    return sum(map(int, (user, nice, system, interrupts, soft, steal))) / os.sysconf("SC_CLK_TCK")


def _own_s() -> float:
    return sum(os.times()[:4])  # this process and its children that have ended


def _sync_each(path: Path, size: int, count: int, preallocated: int) -> Spread:
    file = os.open(path, os.O_CREAT | os.O_WRONLY, 0o600)
    times = []
    try:
        if preallocated:
            os.pwrite(file, bytes(preallocated), 0)
            os.fsync(file)
        for number in range(count):
            begun = time.perf_counter()
            os.pwrite(file, b"x" * size, number * size)
            os.fdatasync(file)
            times.append(time.perf_counter() - begun)
    finally:
        os.close(file)
        path.unlink()
    return spread_of(times)


def _cpu_model() -> str:
    if sys.platform == "linux":
        for line in Path("/proc/cpuinfo").read_text().splitlines():
            if line.startswith("model name"):
                return line.partition(":")[2].strip()
    return platform.machine()
