"""Simulated machines and their processes. A context variable tells which process the running code belongs to."""

import asyncio
from collections.abc import Callable, Coroutine
from contextvars import Context, ContextVar
from dataclasses import dataclass, field
from typing import Any

from qkms_chaos.simulation.disk import Disk


@dataclass(eq=False)
class Machine:
    """What outlasts a process. `clock_error_s`: how far its wall clock is ahead."""

    name: str
    disk: Disk = field(default_factory=Disk)
    clock_error_s: float = 0.0
    slow_sync_s: float = 0.0
    """How long each sync holds up the thread of the engine or of the audit log."""


class Process:
    """One run of a program. Its callbacks wait in `parked` while it is paused, and for ever once it is dead."""

    def __init__(self, machine: Machine, loop: asyncio.AbstractEventLoop) -> None:
        self.machine = machine
        self.name = machine.name
        self.dead = False
        self.paused = False
        self.parked: list[Callable[[], None]] = []
        self.on_death: list[Callable[[], None]] = []
        self._loop = loop
        self._context = Context()
        self._context.run(CURRENT.set, self)
        machine.disk.dead = False

    def spawn[T](self, work: Coroutine[Any, Any, T], name: str | None = None) -> asyncio.Task[T]:
        """Starts a task in this process."""
        return self._loop.create_task(work, name=name, context=self._context.copy())

    def post(self, action: Callable[[], object], delay_s: float = 0.0) -> asyncio.TimerHandle:
        """Runs `action` in this process."""
        return self._loop.call_later(delay_s, action, context=self._context)

    def kill(self) -> None:
        """Ends the process like SIGKILL: no handler or `finally` runs."""
        if not self.dead:
            self.dead = self.machine.disk.dead = True
            self.machine.disk.changes_left = None
            for notify in self.on_death:
                notify()

    def resume(self) -> None:
        """Ends a pause, like SIGCONT."""
        self.paused = False
        parked = self.parked
        self.parked = []
        for requeue in parked:
            requeue()


CURRENT: ContextVar[Process | None] = ContextVar("process", default=None)
