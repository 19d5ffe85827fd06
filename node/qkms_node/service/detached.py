"""Runs work that may never return, such as a call into a mount that hangs.

A process waits for the threads of `asyncio.to_thread` before it ends, and they are few. These threads hold up
nothing. In return, the work must survive being cut off at any point, as by a crash.
"""

import asyncio
import threading
from collections.abc import Callable
from concurrent.futures import Executor, Future
from functools import partial


class _Daemons(Executor):
    def submit[**P, T](self, work: Callable[P, T], /, *arguments: P.args, **named: P.kwargs) -> Future[T]:
        future: Future[T] = Future()

        def run() -> None:
            if future.set_running_or_notify_cancel():
                try:
                    future.set_result(work(*arguments, **named))
                except Exception as error:
                    future.set_exception(error)

        threading.Thread(target=run, name="detached", daemon=True).start()
        return future


async def run_detached[**P, T](work: Callable[P, T], /, *arguments: P.args, **named: P.kwargs) -> T:
    """Like `asyncio.to_thread`, in a daemon thread of its own."""
    return await asyncio.get_running_loop().run_in_executor(_Daemons(), partial(work, *arguments, **named))
