"""Runs the clients of a scenario in an event loop that outlives their channels."""

import asyncio
from collections.abc import Coroutine
from typing import Any

CLOSING_S = 0.2


def run_and_drain[T](clients: Coroutine[Any, Any, T]) -> T:
    """Like `asyncio.run`, but gives closed channels the time to end their calls.

    Closing a channel only cancels its calls. gRPC reports their end a moment later, and offers no way to wait for
    that. If the event loop is gone by then, the next one prints "Event loop is closed".
    """
    with asyncio.Runner() as runner:
        result = runner.run(clients)
        runner.run(asyncio.sleep(CLOSING_S))
        return result
