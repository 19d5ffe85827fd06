"""Established clients that keep calling while a benchmark loads the cluster."""

import time
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from threading import Event

from qkms_chaos.bench.measure.figures import Latencies, latencies_of
from qkms_client.errors import QkmsError

PAUSE_S = 0.1


@dataclass(frozen=True)
class Probe:
    """The results of one kind of call. `latencies` includes failed calls, and `last_error` is the last one's."""

    latencies: Latencies
    failed: int
    last_error: str


@contextmanager
def keep_calling(calls: Mapping[str, Callable[[], object]]) -> Iterator[dict[str, Probe]]:
    """Repeats each call, with pauses, while the block runs. What it yields is filled afterwards."""
    stop = Event()
    probes = dict[str, Probe]()

    def repeat(call: Callable[[], object]) -> Probe:
        times: list[float] = []
        failed = 0
        last_error = ""
        while not times or not stop.wait(PAUSE_S):
            begun = time.perf_counter()
            try:
                call()
            except QkmsError as error:
                failed = failed + 1
                last_error = str(error)
            times.append(time.perf_counter() - begun)
        return Probe(latencies_of(times), failed, last_error)

    with ThreadPoolExecutor(len(calls)) as threads:
        running = {name: threads.submit(repeat, call) for name, call in calls.items()}
        try:
            yield probes
        finally:
            stop.set()
    probes |= {name: each.result() for name, each in running.items()}
