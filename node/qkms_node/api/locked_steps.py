"""Runs a coroutine so that it holds a lock of threads while it runs, but never while it waits."""

import types
from collections.abc import Coroutine, Generator
from contextlib import AbstractContextManager
from functools import partial
from typing import Any, cast


@types.coroutine
def run_locked[T](
    coroutine: Coroutine[Any, Any, T], lock: AbstractContextManager[object]
) -> Generator[Any, Any, T]:
    """Awaits `coroutine`, and holds `lock` from each of its waits to the next."""
    resume = partial(coroutine.send, None)
    while True:
        try:
            with lock:
                awaited = resume()
        except StopIteration as end:
            return cast(T, end.value)
        try:
            yield awaited
        except GeneratorExit:
            coroutine.close()
            raise
        except BaseException as error:  # such as the cancellation of the task
            resume = partial(coroutine.throw, error)
        else:
            resume = partial(coroutine.send, None)
