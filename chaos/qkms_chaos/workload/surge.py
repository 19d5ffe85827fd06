"""Starts calls at a fixed rate, whether or not the earlier ones have ended, as the users of a busy service do."""

import asyncio
import time
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from itertools import cycle
from uuid import uuid4

from qkms_chaos.checking.history import Outcome
from qkms_client import AsyncClient, Profile, QkmsError
from qkms_client.errors import OutcomeUnknown

CLIENTS = 4
CALLERS = 64
"""The number of concurrent calls with which the capacity is measured."""
TICK_S = 0.02

Call = Callable[[], Awaitable[Outcome]]


@dataclass(frozen=True)
class Surge:
    """The result of a load. `per_s` counts only the calls that succeeded while new ones were being started."""

    offered_per_s: float
    per_s: float
    succeeded: int
    refused: int
    unknown: int


@asynccontextmanager
async def creating_keys(profile: Profile) -> AsyncIterator[Call]:
    """Yields a call that creates a key, with each of several clients in turn."""
    async with AsyncExitStack() as stack:
        clients = cycle([await stack.enter_async_context(AsyncClient(profile)) for _ in range(CLIENTS)])

        async def create() -> Outcome:
            try:
                await next(clients).create_key(f"k{uuid4().hex}")
            except QkmsError as error:
                return Outcome.UNKNOWN if isinstance(error, OutcomeUnknown) else Outcome.REFUSED
            return Outcome.OK

        yield create


async def measure_capacity(call: Call, seconds: float) -> float:
    """Returns the successful calls per second of callers that each wait for their response."""
    await asyncio.gather(*(call() for _ in range(CALLERS)))  # opens the connections
    begun = time.monotonic()

    async def repeat() -> int:
        outcomes = [await call()]
        while time.monotonic() - begun < seconds:
            outcomes.append(await call())
        return outcomes.count(Outcome.OK)

    succeeded = sum(await asyncio.gather(*(repeat() for _ in range(CALLERS))))
    return succeeded / (time.monotonic() - begun)


async def offer(call: Call, per_s: float, seconds: float) -> Surge:
    """Starts `per_s` calls a second for `seconds`, and waits until all have ended."""
    outcomes = Counter[Outcome]()

    async def count() -> None:
        outcome = await call()
        outcomes[outcome] += 1

    begun = time.monotonic()
    elapsed_s = 0.0
    started = 0
    async with asyncio.TaskGroup() as group:
        while elapsed_s < seconds:
            while started <= per_s * elapsed_s:
                group.create_task(count())
                started += 1
            await asyncio.sleep(TICK_S)
            elapsed_s = time.monotonic() - begun
        useful_per_s = outcomes[Outcome.OK] / elapsed_s
    return Surge(per_s, useful_per_s, outcomes[Outcome.OK], outcomes[Outcome.REFUSED], outcomes[Outcome.UNKNOWN])
