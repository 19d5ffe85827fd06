"""Runs the writer of a node's audit log in its simulated process."""

from collections.abc import Callable

from qkms_chaos.simulation.cluster.runtime.runtime import Runtime


class AuditWriter:
    """Replaces the audit's `WriterThread`."""

    def __init__(self, runtime: Runtime, step: Callable[[], None], period_s: float) -> None:
        self._runtime = runtime
        self._process = runtime.current
        self._step = step
        self._period_s = period_s
        self._running = False

    def start(self) -> None:
        self._running = True
        self._process.post(self._repeat, self._period_s)

    def wake(self) -> None:
        self._process.post(self._run, self._runtime.threads.draw_delay())

    def close(self) -> None:
        self._run()
        self._running = False

    def _run(self) -> None:
        if self._running:
            self._step()

    def _repeat(self) -> None:
        self._run()
        self._process.post(self._repeat, self._period_s)
