"""Waits for a condition in tests, without a deadline of its own: the test's timeout applies."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import TypeVar

T = TypeVar("T")

POLL_S = 0.02


async def eventually(condition: Callable[[], Awaitable[T | None]]) -> T:
    """Returns the first true value of the condition."""
    while True:
        found = await condition()
        if found:
            return found
        await asyncio.sleep(POLL_S)
