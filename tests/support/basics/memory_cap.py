"""Runs a part of a test while a process cannot allocate much more memory."""

import re
import resource
from contextlib import contextmanager
from pathlib import Path

from qkms_chaos.bench.measure.machine import memory, reset_peak

MIB = 1 << 20
RESERVED_MIB = 192
"""Address space that counts against the cap but is never touched, such as the stacks of new threads."""


@contextmanager
def memory_cap(pid, growth_mib):
    """Fails if the resident memory of `pid` grows by more than this. Far beyond it, its allocations fail."""
    data = int(re.search(r"VmData:\s*(\d+) kB", Path(f"/proc/{pid}/status").read_text())[1]) * 1024
    _, hard = limits = resource.prlimit(pid, resource.RLIMIT_DATA)
    resource.prlimit(pid, resource.RLIMIT_DATA, (data + (growth_mib + RESERVED_MIB) * MIB, hard))
    reset_peak(pid)
    before = memory(pid).resident_bytes
    try:
        yield
        grown_mib = (memory(pid).peak_bytes - before) / MIB
        assert grown_mib < growth_mib, f"the process grew by {grown_mib:.0f} MiB"
    finally:
        resource.prlimit(pid, resource.RLIMIT_DATA, limits)
