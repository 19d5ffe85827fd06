"""Runs blocking code in a thread, from which it can use the caller's asynchronous streams and callbacks."""

import asyncio
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from contextvars import copy_context
from typing import Any

from qkms.fs.awaiting import WAIT_FOR, discard


async def run_in_thread[T](function: Callable[[], T], slots: asyncio.Semaphore) -> T:
    """Returns the function's result. If the caller is cancelled, so is what the function awaits, now or later.

    The function holds one of the `slots` until it first awaits something. Its stream may then wait for a slow
    peer, or for another call, which must not be kept from starting.

    The thread is not one of the loop's default pool. aiofiles needs that pool for each read and write, so calls
    that filled it would wait for each other forever.
    """
    loop = asyncio.get_running_loop()
    outside = copy_context()
    awaited: asyncio.Future[Any] | None = None
    is_over = False
    await slots.acquire()

    async def await_for_thread(result: Awaitable[Any]) -> Any:
        nonlocal awaited
        if is_over:
            discard(result)
            raise asyncio.CancelledError
        if awaited is None:
            slots.release()
        awaited = asyncio.current_task()
        return await result

    def wait_for(result: Awaitable[Any]) -> Any:
        return outside.copy().run(asyncio.run_coroutine_threadsafe, await_for_thread(result), loop).result()

    inside = copy_context()
    inside.run(WAIT_FOR.set, wait_for)
    thread = ThreadPoolExecutor(1, "qkms-compute")
    try:
        return await loop.run_in_executor(thread, inside.run, function)
    finally:
        is_over = True
        if awaited is None:
            slots.release()
        else:
            awaited.cancel()
        thread.shutdown(wait=False)
