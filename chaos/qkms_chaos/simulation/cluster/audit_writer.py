"""Runs the writer of a node's audit log in its simulated process."""

from collections.abc import Callable
from typing import Any, cast

from qkms_chaos.simulation.cluster.runtime.runtime import Runtime


class AuditWriter:
    """Replaces the audit's `WriterThread`."""

    def __init__(self, runtime: Runtime, step: Callable[[], float], period_s: float) -> None:
        self._runtime = runtime
        self._process = runtime.current
        self._step = step
        self._period_s = period_s
        self._running = False
        self._busy_until = 0.0
        self._delay_s = 0.0

    def start(self) -> None:
        self._running = True
        self._process.post(self._repeat, self._period_s)

    def wake(self) -> None:
        """Delays only the records that no call waits for, since a late write would look like a hanging node."""
        is_awaited = cast(Any, self._step).__self__._waiters
        self._process.post(self._run, 0.0 if is_awaited else self._runtime.threads.draw_delay())

    def close(self) -> None:
        if self._running:
            self._step()
        self._running = False

    def _run(self) -> None:
        if (wait_s := self._busy_until - self._runtime.now) > 0:
            self._process.post(self._run, wait_s)
        elif self._running:
            self._busy_until = self._runtime.loop.run_as_thread(self._write) + self._delay_s

    def _write(self) -> None:
        self._delay_s = self._step()

    def _repeat(self) -> None:
        self._run()
        self._process.post(self._repeat, self._period_s)
