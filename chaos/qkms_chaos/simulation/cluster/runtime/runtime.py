"""One deterministic run: its time, machines and randomness, and what it has found."""

import asyncio
import gc
import random
import sys
import tempfile
from collections import Counter
from collections.abc import AsyncGenerator, Callable, Coroutine, Iterator, MutableMapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from contextvars import Context
from dataclasses import dataclass
from pathlib import Path
from traceback import extract_tb
from typing import Any, NoReturn

import structlog

from qkms_chaos.simulation.agenda import Agenda
from qkms_chaos.simulation.cluster.runtime.environment import replace_clocks, replace_randomness
from qkms_chaos.simulation.cluster.runtime.files import FileSystem
from qkms_chaos.simulation.cluster.runtime.loop import VirtualLoop
from qkms_chaos.simulation.cluster.runtime.patches import Patches
from qkms_chaos.simulation.cluster.runtime.process import CURRENT, Machine, Process
from qkms_chaos.simulation.cluster.runtime.threads import Pool, Threads
from qkms_chaos.simulation.disk import Disk, Killed

MAX_SECONDS = 7 * 86_400
_ENDING_ROUNDS = 1_000
_UNSHOWN = ("event", "node", "trace_id", "exc_info")

Event = tuple[float, str, str, str]  # (time, who, what, details)


@dataclass(frozen=True)
class Breach:
    """The first broken invariant of a run."""

    invariant: str
    time: float
    details: str

    def __str__(self) -> str:
        return f"{self.invariant} at {self.time:.3f} s: {self.details}"


class Runtime:
    """Runs one coroutine, once. Only one runtime can run at a time in a real process."""

    folder: Path
    """A real folder that lasts as long as the run, for libraries that open their files themselves."""

    def __init__(self, seed: int | str) -> None:
        self.seed = seed
        self.agenda = Agenda()
        self.threads = Threads(self.make_rng("threads"))
        self.loop = VirtualLoop(self.agenda, self.threads, self._report_uncaught)  # type: ignore[abstract]
        self.timeline: list[Event] = []
        self.reached: Counter[str] = Counter()
        self.first_breach: Breach | None = None
        self.sync_s = 0.0
        """How long an fsync takes."""
        self.on_log: Callable[[str, str, MutableMapping[str, Any]], None] = lambda *_: None
        """Gets the process's name, the level and the fields of everything that a program logs."""
        self._machines: dict[str, Machine] = {}
        self._disks: dict[str, Disk] = {}
        self._processes: list[Process] = []
        self._patches = Patches()
        self.patch = self._patches.patch
        self.substitute = self._patches.substitute

    @property
    def now(self) -> float:
        """True seconds since the start."""
        return self.agenda.now

    @property
    def current(self) -> Process:
        """The process whose code is running."""
        process = CURRENT.get()
        assert process is not None, "this code runs outside every simulated process"
        return process

    def make_rng(self, purpose: str) -> random.Random:
        """Creates a generator of its own for each purpose, so that one draw more does not change all others."""
        return random.Random(f"{self.seed} {purpose}")  # noqa: S311

    def get_machine(self, name: str) -> Machine:
        """Returns the machine of this name; its disk is `/simulated/<name>`."""
        if name not in self._machines:
            self._machines[name] = Machine(name)
            self._disks[name] = self._machines[name].disk
        return self._machines[name]

    def start_process(self, name: str) -> Process:
        """Starts an empty process on the machine of this name, whose earlier process must be dead."""
        self._processes.append(Process(self.get_machine(name), self.loop))
        return self._processes[-1]

    def trace(self, who: str, what: str, details: object = "") -> None:
        """Adds a line to the timeline."""
        if not self.loop.ending:
            self.timeline.append((self.now, who, what, str(details)))

    def reach(self, state: str) -> None:
        """Counts a rare state."""
        self.reached[state] += 1

    def breach(self, invariant: str, details: str) -> None:
        """Ends the run after the current callbacks."""
        if self.first_breach is None and not self.loop.ending:
            self.first_breach = Breach(invariant, self.now, details)
            self.trace("breach", invariant, details)

    def run(self, main: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Runs until `main` returns or an invariant is broken. Raises what `main` raises."""
        with self._patches, self._replace_environment():
            task = self.loop.create_task(main(), context=Context())
            try:
                while not task.done() and self.first_breach is None:
                    if self.now > MAX_SECONDS or not (self.loop.has_ready or self.agenda):
                        raise TimeoutError("the simulation waits for something that never happens")
                    self.loop.run_once()
                if task.done():
                    task.result()
            finally:
                self._end_tasks()

    @contextmanager
    def _replace_environment(self) -> Iterator[None]:
        patches = self._patches
        self.folder = Path(patches.enter_context(tempfile.TemporaryDirectory(prefix="qkms-run-")))
        replace_clocks(patches, self.agenda)
        replace_randomness(patches, self.make_rng)
        FileSystem(self._disks, self._wait_for_disk).mount(patches)
        patches.substitute(ThreadPoolExecutor, Pool)
        logging = structlog.get_config()
        hooks = sys.get_asyncgen_hooks()
        structlog.configure(
            [self._log], structlog.make_filtering_bound_logger("info"), cache_logger_on_first_use=False
        )
        sys.set_asyncgen_hooks(None, self._close_generator)
        if gc.isenabled():
            patches.callback(gc.enable)
        gc.disable()  # a collection runs finalizers at a moment that depends on earlier runs
        asyncio._set_running_loop(self.loop)
        try:
            yield
        finally:
            asyncio._set_running_loop(None)
            sys.set_asyncgen_hooks(*hooks)
            structlog.configure(**logging)

    def _end_tasks(self) -> None:
        """Cancels all tasks, whose cleanup would otherwise run in the middle of whatever comes next."""
        self.loop.ending = True
        for process in self._processes:
            process.machine.disk.dead = False
            process.resume()
        for _ in range(_ENDING_ROUNDS):
            if not self.loop.tasks and not self.loop.has_ready:
                break
            for task in list(self.loop.tasks):
                task.cancel()
            self.loop.run_once()
        self.loop.closed = True

    def _close_generator(self, generator: AsyncGenerator[Any, Any]) -> None:
        if not self.loop.closed:
            self.loop.create_task(generator.aclose())

    def _wait_for_disk(self) -> None:
        self.agenda.now += self.sync_s
        if (process := CURRENT.get()) is not None:
            self.loop.hold_up_thread(process.machine.slow_sync_s)

    def _log(self, _: object, level: str, fields: MutableMapping[str, Any]) -> NoReturn:
        process = CURRENT.get()
        if process is not None and not process.machine.disk.dead and not self.loop.ending:
            shown = (f"{name}={value}" for name, value in fields.items() if name not in _UNSHOWN)
            self.trace(process.name, fields["event"], " ".join(shown))
            self.on_log(process.name, level, fields)
        raise structlog.DropEvent

    def _report_uncaught(self, about: dict[str, Any]) -> None:
        error = about.get("exception")
        if not isinstance(error, Killed):
            self.breach("no-crash", f"{about['message']}: {describe_exception(error) if error else ''}")


def describe_exception(error: BaseException) -> str:
    """Returns the exception and the innermost places of its traceback, in one line."""
    places = (f"{Path(frame.filename).name}:{frame.lineno}" for frame in extract_tb(error.__traceback__)[-6:])
    return f"{error!r} in {' > '.join(places)}"
