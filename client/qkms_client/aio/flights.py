"""Single flight: concurrent tasks that need the same work done wait for one of them to do it."""

import asyncio
import time
from collections.abc import Awaitable, Callable, Hashable
from contextlib import suppress
from dataclasses import dataclass, field


@dataclass
class _Flight:
    ended: asyncio.Event = field(default_factory=asyncio.Event)
    is_done: bool = False


class AsyncFlights:
    """The work in progress in one event loop."""

    def __init__(self) -> None:
        self._running: dict[Hashable, _Flight] = {}

    async def share(self, key: Hashable, work: Callable[[float], Awaitable[None]], deadline: float) -> None:
        """Returns once a caller has done the work for `key`, or at this caller's monotonic `deadline`.

        `work` gets the seconds that are left. If it raises, as when it is cancelled, a waiting caller takes over.
        """
        while (left := deadline - time.monotonic()) > 0:
            own = _Flight()
            flight = self._running.setdefault(key, own)
            if flight is own:
                try:
                    await work(left)
                    own.is_done = True
                finally:
                    del self._running[key]
                    own.ended.set()
                return
            with suppress(TimeoutError):
                async with asyncio.timeout(left):
                    await flight.ended.wait()
            if flight.is_done or not flight.ended.is_set():
                return
