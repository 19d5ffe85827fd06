"""Lets a synchronous use case wait, which it seldom has to: for a fresh ledger, or for slow cryptography.

The use case raises `MustWait`. The pipeline waits, and runs the call again from the start; `wait_for` then returns
the result. So a call that need not wait costs no task, and one that has waited is authorized again before it is
answered. Such a use case must have no effect before its last `wait_for`.
"""

import asyncio
from collections.abc import Callable, Hashable
from typing import Any

from qkms_node.audit.trail import trail


class MustWait(Exception):
    """The call can continue once `future` is done. `is_work`: whether it waits in the queue for slow work."""

    def __init__(self, future: asyncio.Future[Any], *, is_work: bool) -> None:
        self.future = future
        self.is_work = is_work


def wait_for[T](step: Hashable, start: Callable[[], T | asyncio.Future[T]], *, is_work: bool = False) -> T:
    """Returns the result of `start`, which runs once for each `step` of a call.

    Raises MustWait if it returns a future, and in the next run whatever that future raises.
    """
    call = trail.get()
    assert call is not None, "only calls in the pipeline can wait"
    if call.results is not None and step in call.results:
        result: T = call.results[step].result()
        return result
    started = start()
    if not isinstance(started, asyncio.Future):
        return started
    # After a wait in the work queue, the ledger may have become stale again.
    call.results = {step: started} if is_work else {**(call.results or {}), step: started}
    raise MustWait(started, is_work=is_work)
