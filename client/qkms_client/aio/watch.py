"""A watch as an async iterator."""

from collections import deque
from types import TracebackType
from typing import Self

from qkms_client.aio.runner import AsyncRunner
from qkms_client.aio.stream import AsyncStream
from qkms_client.errors import ClientClosed
from qkms_client.flows.keys.watch import WatchState
from qkms_client.types import KeyEvent


class AsyncKeyWatch:
    """An iterator over events. It ends when it is closed.

    `async with client.watch_keys() as watch:` opens the watch immediately, so no event inside the block is missed.
    Otherwise it opens with the first event requested. Store `resume_token` to continue the watch later; a few
    events may then be repeated.
    """

    def __init__(self, runner: AsyncRunner, state: WatchState) -> None:
        self._runner = runner
        self._state = state
        self._stream = AsyncStream()
        self._ready: deque[KeyEvent] = deque()
        self._opened = False

    @property
    def resume_token(self) -> str | None:
        """The position to resume from; None before the first contact.

        It advances with the last event of each batch: store it after you have handled that event.
        """
        return self._state.resume_token

    async def open(self) -> None:
        """Returns once all later events will be delivered. Raises QkmsError."""
        if not self._opened:
            self._ready.extend(await self._runner._run(self._state.begin(), self._stream))
            self._opened = True
            self._settle()

    def close(self) -> None:
        """Closes the watch, even if another task is waiting for an event."""
        self._stream.cancel()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> KeyEvent:
        try:
            await self.open()
            while not self._ready:
                self._ready.extend(await self._runner._run(self._state.batch(), self._stream))
                self._settle()
        except ClientClosed:
            raise StopAsyncIteration from None
        event = self._ready.popleft()
        self._settle()
        return event

    def _settle(self) -> None:
        if not self._ready:
            self._state.delivered()

    async def __aenter__(self) -> Self:
        await self.open()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()
