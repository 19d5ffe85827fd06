"""Runs slow work away from the event loop and Raft, fairly between principals and within a budget for each.

Each kind of work has its own lane of threads, so that a signature never waits for a key generation or a file.
See docs/internals/decisions/slow-cryptography.md.
"""

import asyncio
import math
import os
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, cast

from qkms import system
from qkms_node.errors import QkmsError, detach
from qkms_node.keys.secret import Secret
from qkms_node.service.work.fair_queue import FairQueue
from qkms_node.service.work.process import WorkerLost, WorkerProcesses
from qkms_node.telemetry.state import LaneUse, WorkUse

INLINE_MS = 0.3
"""Cheaper work runs on the event loop: the trip to a thread and back would cost a large part of it."""
LONG_MS = 100.0
SHORT_BUDGET_MS = 15_000.0
LONG_BUDGET_MS = 60_000.0
READ_MS = 100.0
"""What one read of files counts against the budget."""
MAX_PROCESSES = 8
RETRY_AFTER_S = 1.0
NICENESS = 5
"""Moderate, because a thread holds the GIL between library calls, and must not be kept off the CPU then."""


@dataclass(eq=False, slots=True)
class _Job:
    principal: str
    function: Callable[..., Any]
    args: tuple[Any, ...]
    future: asyncio.Future[Any]

    def wanted(self) -> bool:
        return not self.future.done()

    def lost_secret(self) -> bool:
        return any(isinstance(arg, Secret) and arg.wiped for arg in self.args)


class _Lane:
    """A fair queue and the threads that drain it."""

    def __init__(self, name: str, threads: int, share: int, budget_ms: float, processes: WorkerProcesses) -> None:
        self._name = name
        self._threads = threads
        self._processes = processes
        self._pool = ThreadPoolExecutor(threads, f"qkms-{name}", _lower_priority)
        self._lock = threading.Lock()
        self._queue = FairQueue[_Job](budget_ms, share)
        self._draining = 0
        self._refused = 0

    def submit[T](
        self, principal: str, cost_ms: float, function: Callable[..., T], args: tuple[Any, ...]
    ) -> asyncio.Future[T]:
        job = _Job(principal, function, args, asyncio.get_running_loop().create_future())
        with self._lock:
            if not self._queue.add(principal, job, cost_ms):
                self._refused += 1
                raise QkmsError(
                    "RESOURCE_EXHAUSTED",
                    f"the queue for {self._name} is full for {principal} at this node; "
                    "retry later, send fewer calls at once, or use another node",
                    retry_after_s=RETRY_AFTER_S,
                )
            if self._draining < self._threads:
                self._pool.submit(self._drain)
                self._draining += 1
        job.future.add_done_callback(lambda future: self._drop(job) if future.cancelled() else None)
        return job.future

    def fail_all(self, error: Callable[[], QkmsError]) -> None:
        with self._lock:
            jobs = list(self._queue)
            for job in jobs:
                self._queue.drop(job.principal, job)
        for job in jobs:
            if job.wanted():
                job.future.set_exception(error())

    def close(self) -> None:
        self._pool.shutdown(wait=False)

    def use(self) -> LaneUse:
        return LaneUse(self._name, self._queue.cost / 1000, self._refused)

    def _drop(self, job: _Job) -> None:
        with self._lock:
            self._queue.drop(job.principal, job)

    def _drain(self) -> None:
        while True:
            with self._lock:
                job = self._queue.take()
                if job is None:
                    self._draining -= 1
                    return
            self._run(job)

    def _run(self, job: _Job) -> None:
        value = None
        error: Exception | None = None
        try:
            if job.wanted() and not job.lost_secret():
                if getattr(job.function, "holds_gil", False):
                    value = self._processes.call(job.function, job.args, job.wanted)
                else:
                    value = job.function(*job.args)
        except WorkerLost:
            why = "a worker process of this node failed, perhaps for lack of memory; retry"
            error = QkmsError("RESOURCE_EXHAUSTED", why, retry_after_s=RETRY_AFTER_S)
        except Exception as raised:
            error = raised
        except BaseException as raised:  # a panic in a library's Rust code must not cost the lane a thread
            error = RuntimeError(type(raised).__name__)
        with self._lock:
            self._queue.finish(job.principal, job)
        with suppress(RuntimeError):  # the loop has closed
            job.future.get_loop().call_soon_threadsafe(_deliver, job, value, error)


def _deliver(job: _Job, value: object, error: Exception | None) -> None:
    """Completes a job's future with its value or error. If nobody wants the value, wipes it.

    This runs on the event loop, where keys are wiped too. So it sees every wipe that happened during the job, and
    a result that may come from a half-wiped key never reaches the caller.
    """
    if job.wanted() and job.lost_secret():
        why = "the key version was wiped from this node's memory while the call was queued; retry"
        job.future.set_exception(QkmsError("ROOT_NOT_READY", why, retry_after_s=0.05))
    if not job.wanted():
        if isinstance(value, Secret):
            value.wipe()
        if error is not None:
            detach(error)
    elif error is not None:
        job.future.set_exception(error)
    else:
        job.future.set_result(value)


class WorkQueue:
    """The node's queue for slow work. Call it on the event loop. Threads and processes start on first use."""

    def __init__(self, cores: int | None = None) -> None:
        cores = cores or usable_cores()
        self._processes = processes = WorkerProcesses()
        isolated = min(cores, MAX_PROCESSES)
        long = max(2, isolated)
        self._short = _Lane("operations", cores, cores, SHORT_BUDGET_MS, processes)
        self._isolated = _Lane("isolated_operations", isolated, isolated, SHORT_BUDGET_MS, processes)
        # A long job cannot be interrupted, so one principal gets only half of the threads.
        self._long = _Lane("key_generation", long, long // 2, LONG_BUDGET_MS, processes)
        self._reads = _Lane("file_reads", 2, 1, SHORT_BUDGET_MS, processes)
        self._lanes = (self._short, self._isolated, self._long, self._reads)

    def compute[T](
        self, principal: str, cost_ms: float, function: Callable[..., T], *args: object
    ) -> T | asyncio.Future[T]:
        """Returns `function(*args)` if it is cheap, otherwise a future. Cancelling that drops a waiting job.

        A function marked with `keys.schemes.scheme.holds_gil` runs in a worker process, so it must be passed
        unwrapped. If a secret among `args` is wiped meanwhile, the future fails with a QkmsError that permits a
        retry. Raises QkmsError RESOURCE_EXHAUSTED beyond the principal's budget.
        """
        if cost_ms < INLINE_MS:
            return function(*args)
        if cost_ms >= LONG_MS:
            return self._long.submit(principal, cost_ms, function, args)
        lane = self._isolated if getattr(function, "holds_gil", False) else self._short
        return lane.submit(principal, cost_ms, function, args)

    async def run[T](self, principal: str, cost_ms: float, function: Callable[..., T], *args: object) -> T:
        """`compute` for coroutines."""
        result = self.compute(principal, cost_ms, function, *args)
        return cast(T, await result if isinstance(result, asyncio.Future) else result)

    def read[T](self, principal: str, function: Callable[..., T], *args: object) -> asyncio.Future[T]:
        """Queues a function that reads files, for a time that nobody can estimate. Raises like `compute`."""
        return self._reads.submit(principal, READ_MS, function, args)

    def wipe(self) -> None:
        """Fails all unfinished cryptographic work with SEALED, and ends the worker processes."""
        why = "the node was sealed while the call was queued; ask another node"
        for lane in (self._short, self._isolated, self._long):
            lane.fail_all(lambda: QkmsError("SEALED", why, retry_after_s=RETRY_AFTER_S))
        self._processes.kill()

    def close(self) -> None:
        """Fails all unfinished work, and lets the threads and processes end."""
        for lane in self._lanes:
            lane.fail_all(lambda: QkmsError("SHUTTING_DOWN", "the node is stopping", retry_after_s=RETRY_AFTER_S))
            lane.close()
        self._processes.kill()

    def use(self) -> WorkUse:
        """Statistics for metrics; callable from any thread."""
        return WorkUse([lane.use() for lane in self._lanes], self._processes.started)


def usable_cores(quota_file: Path = Path("/sys/fs/cgroup/cpu.max")) -> int:
    """The cores of this process, within its container's quota: exceeding that would suspend Raft as well."""
    cores = os.process_cpu_count() or 1
    with suppress(OSError, ValueError):  # no such file, or "max"
        quota, period = quota_file.read_text().split()
        return min(cores, math.ceil(int(quota) / int(period)))
    return cores


def _lower_priority() -> None:
    if system.IS_LINUX:  # elsewhere, niceness belongs to the whole process
        with suppress(OSError):  # a seccomp filter may forbid it
            os.nice(NICENESS)
