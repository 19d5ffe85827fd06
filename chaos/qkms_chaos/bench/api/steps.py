"""Measures work that this process does together with a server, as a service would."""

import time
from collections.abc import Callable, Sequence

from qkms_chaos.bench.measure.figures import Cost, latencies_of
from qkms_chaos.bench.measure.machine import cpu_s, memory

OURS = "qkms"

Loads = dict[str, dict[str, Callable[[], Cost]]]
"""By the title of a row, then by who does the work. A row has at most one peer."""


def repeat_step(step: Callable[[], object], items: int, servers: Sequence[int], seconds: float) -> Cost:
    """Repeats a step of `items` items for some time, after one run that warms it up.

    The CPU time is per item, for this process and the servers together. The p99 is that of a whole step, and the
    peak memory that of the servers.
    """
    step()
    latencies_s: list[float] = []
    used_s = sum(map(cpu_s, servers)) + time.process_time()
    begun = time.monotonic()
    while (sent := time.monotonic()) - begun < seconds or not latencies_s:
        step()
        latencies_s.append(time.monotonic() - sent)
    used_s = time.process_time() + sum(map(cpu_s, servers)) - used_s
    count = len(latencies_s) * items
    peak = sum(memory(pid).peak_bytes for pid in servers)
    return Cost(count / (sent - begun), used_s / count * 1e6, "", latencies_of(latencies_s).p99_ms, peak)
