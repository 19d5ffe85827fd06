"""Worker threads as callbacks: the work runs at once after a delay, and its result arrives after another."""

import asyncio
import random
from collections.abc import Callable
from functools import partial
from typing import Any

USUAL_S = 0.002
SLOW_S = 0.3
SLOW_SHARE = 0.12


class Threads:
    """All worker threads of a run."""

    def __init__(self, rng: random.Random) -> None:
        self._rng = rng

    def draw_delay(self) -> float:
        """How long a thread waits for a processor."""
        return self._rng.uniform(0, SLOW_S if self._rng.random() < SLOW_SHARE else USUAL_S)

    def run(self, executor: object, work: Callable[[], Any]) -> asyncio.Future[Any]:
        """Like `run_in_executor`: work that has begun goes on when its caller is cancelled."""
        loop = asyncio.get_running_loop()
        future = loop.create_future()
        pool = executor if isinstance(executor, Pool) else None

        def deliver(finish: Callable[[], None]) -> None:
            if not future.done():
                finish()

        def execute() -> None:
            try:
                finish = partial(future.set_result, work())
            except Exception as error:
                finish = partial(future.set_exception, error)
            loop.call_at(max(end, loop.time()), deliver, finish)

        begin = loop.time() if pool is None or pool.threads > 1 else max(loop.time(), pool.busy_until)
        begin += self.draw_delay() if pool is None else self._rng.uniform(0, USUAL_S)
        end = begin + (self.draw_delay() if pool is None else self._rng.uniform(0, USUAL_S))
        if pool is not None:
            pool.busy_until = end
        loop.call_at(begin, execute)
        return future


class Pool:
    """Replaces ThreadPoolExecutor. With one thread, its work runs in order."""

    def __init__(self, max_workers: int, *_: object, **__: object) -> None:
        self.threads = max_workers
        self.busy_until = 0.0

    def submit(self, work: Callable[..., Any], *arguments: object) -> None:
        """Runs work whose result nobody waits for."""
        asyncio.get_running_loop().run_in_executor(self, work, *arguments)  # type: ignore[arg-type]

    def shutdown(self, *_: object, **__: object) -> None:
        """Does nothing: there is no thread to end."""
