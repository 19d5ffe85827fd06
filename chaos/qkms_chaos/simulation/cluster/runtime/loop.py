"""An asyncio event loop without IO, whose timers are events of the agenda."""

# mypy: disable-error-code="override,assignment"

import asyncio
from collections import deque
from collections.abc import Callable, Coroutine
from contextvars import Context, copy_context
from functools import partial
from itertools import count
from typing import Any

from qkms_chaos.simulation.agenda import Agenda
from qkms_chaos.simulation.cluster.runtime.process import CURRENT
from qkms_chaos.simulation.cluster.runtime.threads import Threads
from qkms_chaos.simulation.disk import Killed

MONOTONIC_ORIGIN_S = 1000.0
CALLBACK_S = 1e-6
"""Time passes with every callback, so that code that spins until a deadline reaches it."""


class _Callback:
    """Serves as asyncio's Handle and TimerHandle."""

    __slots__ = ("arguments", "context", "function")

    def __init__(self, function: Callable[..., object], arguments: tuple[Any, ...], context: Context | None):
        self.function: Callable[..., object] | None = function
        self.arguments = arguments
        self.context = copy_context() if context is None else context

    def cancel(self) -> None:
        self.function = None
        self.arguments = ()

    def cancelled(self) -> bool:
        return self.function is None


class _Task(asyncio.Task[Any]):
    """Its hash is its number. The usual one is its address, which would order sets differently in each run."""

    number = 0

    def __hash__(self) -> int:
        return self.number


class VirtualLoop(asyncio.AbstractEventLoop):
    """Runs the callbacks of all processes. `failed` gets what asyncio would log as an error."""

    def __init__(self, agenda: Agenda, threads: Threads, failed: Callable[[dict[str, Any]], None]) -> None:
        self._agenda = agenda
        self._threads = threads
        self._failed = failed
        self._ready: deque[_Callback] = deque()
        self._numbers = count(1)
        self._held_up_s: float | None = None  # None outside `run_as_thread`
        self.tasks: dict[asyncio.Task[Any], None] = {}
        """The unfinished tasks, oldest first."""
        self.ending = False
        """Lets the tasks of dead processes run again, so that they can be cancelled."""
        self.closed = False

    def run_once(self) -> None:
        """Runs the callbacks that are ready; without any, advances to the next event."""
        agenda = self._agenda
        ready = self._ready
        if not ready:
            agenda.run_next()
        while agenda.has_due:
            agenda.run_next()
        for _ in range(len(ready)):
            self._run(ready.popleft())

    @property
    def has_ready(self) -> bool:
        """True if a callback can run without time passing."""
        return bool(self._ready)

    def _run(self, callback: _Callback) -> None:
        if callback.function is None:
            return
        process = callback.context.get(CURRENT)
        if process is not None and (process.dead or process.paused) and not self.ending:
            process.parked.append(partial(self._ready.append, callback))
            return
        self._agenda.now += CALLBACK_S
        try:
            callback.context.run(callback.function, *callback.arguments)
        except Killed:
            pass
        except Exception as error:
            callback.context.run(self._failed, {"message": "exception in a callback", "exception": error})
        if process is not None and process.machine.disk.dead:
            process.kill()

    def run_as_thread(self, step: Callable[[], None]) -> float:
        """Runs a step of a thread that may block while everything else goes on. Returns the time of its end.

        The step runs at once, and the clock runs ahead for it alone. So what it sends after a wait of one second
        arrives a second later. The caller must not begin another step before the returned time.
        """
        self._held_up_s = 0.0
        try:
            step()
            return self._agenda.now
        finally:
            self._agenda.now -= self._held_up_s
            self._held_up_s = None

    def hold_up_thread(self, seconds: float) -> None:
        """Blocks the step in `run_as_thread`. Other code does not wait."""
        if self._held_up_s is not None:
            self._held_up_s += seconds
            self._agenda.now += seconds

    # The interface of asyncio.

    def time(self) -> float:
        return MONOTONIC_ORIGIN_S + self._agenda.now

    def call_soon(self, callback: Any, *args: Any, context: Context | None = None) -> Any:
        if self._held_up_s:
            return self.call_later(0.0, callback, *args, context=context)
        handle = _Callback(callback, args, context)
        self._ready.append(handle)
        return handle

    call_soon_threadsafe = call_soon

    def call_later(self, delay: float, callback: Any, *args: Any, context: Context | None = None) -> Any:
        handle = _Callback(callback, args, context)
        self._agenda.after(delay, partial(self._ready.append, handle))
        return handle

    def call_at(self, when: float, callback: Any, *args: Any, context: Context | None = None) -> Any:
        return self.call_later(when - self.time(), callback, *args, context=context)

    def create_future(self) -> asyncio.Future[Any]:
        return asyncio.Future(loop=self)

    def create_task(self, coro: Coroutine[Any, Any, Any], **options: Any) -> asyncio.Task[Any]:
        task = _Task.__new__(_Task)
        task.number = next(self._numbers)
        task.__init__(coro, loop=self, **options)  # type: ignore[misc]
        self.tasks[task] = None
        task.add_done_callback(self.tasks.pop, context=Context())
        return task

    def run_in_executor(self, executor: Any, func: Any, *args: Any) -> asyncio.Future[Any]:
        return self._threads.run(executor, partial(func, *args))

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        if not self.ending:
            self._failed(context)

    def get_debug(self) -> bool:
        return False

    def is_running(self) -> bool:
        return not self.closed

    def is_closed(self) -> bool:
        return self.closed
