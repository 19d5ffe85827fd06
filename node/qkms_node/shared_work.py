"""Waits for work that outlives its callers.

`asyncio.shield` logs a failure as an unhandled exception if the caller has given up. Such
failures are ordinary here, like a wrong passphrase, and are kept for the caller's next attempt.
"""

import asyncio


async def wait_shared[T](work: asyncio.Future[T]) -> T:
    """Returns the result of `work`, or raises its exception. Cancelling the caller does not cancel the work."""
    if not work.done():
        work.remove_done_callback(_retrieve)
        work.add_done_callback(_retrieve)
        await asyncio.wait([work])
    return work.result()


def _retrieve[T](work: asyncio.Future[T]) -> None:
    if not work.cancelled():
        work.exception()  # or asyncio would log it when the work is collected
