"""Awaits work that may never return; `qkms.system.detached` explains it."""

import asyncio
from collections.abc import Callable
from concurrent.futures import Executor, Future
from functools import partial

from qkms.system.detached import start_detached


class _Daemons(Executor):
    def submit[**P, T](self, work: Callable[P, T], /, *arguments: P.args, **named: P.kwargs) -> Future[T]:
        return start_detached(work, *arguments, **named)


async def run_detached[**P, T](work: Callable[P, T], /, *arguments: P.args, **named: P.kwargs) -> T:
    """Like `asyncio.to_thread`, in a daemon thread of its own."""
    return await asyncio.get_running_loop().run_in_executor(_Daemons(), partial(work, *arguments, **named))
