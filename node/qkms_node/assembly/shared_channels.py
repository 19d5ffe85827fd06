"""Shares one gRPC channel per address between concurrent calls."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from contextvars import Context
from dataclasses import dataclass, field

import grpc
import grpc.aio

LIFETIME_S = 60.0
"""How long a channel is used. Then a new one takes over, with the certificates as they are by then."""
DRAIN_S = 10.0
"""How long a replaced channel stays open for its calls."""
PAUSE_S = 1.0
"""The least time between two channels to one address. Until then, calls get the failure of the first."""


@dataclass
class _Shared:
    opened: asyncio.Event = field(default_factory=asyncio.Event)
    broken: asyncio.Event = field(default_factory=asyncio.Event)
    outcome: grpc.aio.Channel | Exception | None = None


class SharedChannels:
    """Keeps one channel per address, which it opens with `open_channel` on first use."""

    def __init__(self, open_channel: Callable[[str], AbstractAsyncContextManager[grpc.aio.Channel]]) -> None:
        self._open_channel = open_channel
        self._current: dict[str, _Shared] = {}
        self._tasks: set[asyncio.Task[None]] = set()

    @asynccontextmanager
    async def use(self, address: str) -> AsyncIterator[grpc.aio.Channel]:
        """Yields the shared channel to `address`. Raises the error of opening it, if that has failed."""
        if (shared := self._current.get(address)) is None:
            shared = self._current[address] = _Shared()
            task = asyncio.create_task(self._keep(address, shared), context=Context())
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)
        await shared.opened.wait()
        if isinstance(shared.outcome, Exception):
            raise shared.outcome.with_traceback(None)
        assert shared.outcome is not None
        try:
            yield shared.outcome
        except grpc.aio.AioRpcError as error:
            if not error.trailing_metadata():  # no response; the peer may have a new certificate
                shared.broken.set()
            raise

    async def close(self) -> None:
        """Closes all channels. End the calls first."""
        for task in self._tasks:
            task.cancel()
        if self._tasks:
            await asyncio.wait(self._tasks)

    async def _keep(self, address: str, shared: _Shared) -> None:
        try:
            async with self._open_channel(address) as shared.outcome:
                shared.opened.set()
                await asyncio.sleep(PAUSE_S)
                with suppress(TimeoutError):
                    async with asyncio.timeout(LIFETIME_S):
                        await shared.broken.wait()
                del self._current[address]
                await asyncio.sleep(DRAIN_S)
        except Exception as error:
            shared.outcome = error
            shared.opened.set()
            await asyncio.sleep(PAUSE_S)
            if self._current.get(address) is shared:
                del self._current[address]
