"""Restarts the background loops that fail, and reports those that keep failing.

A loop's errors come from the ledger or from callers, and both reach every node. If such an error ended this node,
it would also end each node that takes over its work.
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable

import structlog

from qkms.faults import describe_fault, fault
from qkms.findings import Report

log = structlog.get_logger(__name__)

RESTART_S = 1.0
FAILURES = 3
WINDOW_S = 300.0
"""A loop is reported while it has failed FAILURES times within this time."""


class Supervisor:
    """Supervises the loops of one node. `now_s` is a monotonic clock."""

    def __init__(self, now_s: Callable[[], float]) -> None:
        self._now_s = now_s
        self._reports: dict[str, tuple[float, Report]] = {}  # by loop, each with the time at which it ends

    async def supervise(self, name: str, loop: Callable[[], Awaitable[None]]) -> None:
        """Runs a loop forever. If it fails, logs the error and restarts it."""
        failures_s: deque[float] = deque(maxlen=FAILURES)
        while True:
            try:
                await loop()
            except Exception as error:
                log.error("node.loop_failed", loop=name, **fault(error))
                failures_s.append(self._now_s())
                if len(failures_s) == FAILURES:
                    text = f'the background task "{name}" keeps failing with {describe_fault(error)}'
                    self._reports[name] = failures_s[0] + WINDOW_S, Report("task-failing", text)
            await asyncio.sleep(RESTART_S)

    def list_findings(self) -> list[Report]:
        """Returns a finding for each loop that keeps failing. Any thread may call this."""
        return [report for end_s, report in list(self._reports.values()) if self._now_s() < end_s]
