"""A watch as an iterator."""

# Generated from aio/watch.py by `make sync-client`: edit that file.
from collections import deque
from types import TracebackType
from typing import Self

from qkms_client.errors import ClientClosed
from qkms_client.flows.keys.watch import WatchState
from qkms_client.sync.runner import Runner
from qkms_client.sync.stream import Stream
from qkms_client.types import KeyEvent


class KeyWatch:
    """An iterator over events. It ends when it is closed.

    `with client.watch_keys() as watch:` opens the watch immediately, so no event inside the block is missed.
    Otherwise it opens with the first event requested. Store `resume_token` to continue the watch later; a few
    events may then be repeated.
    """

    def __init__(self, runner: Runner, state: WatchState) -> None:
        self._runner = runner
        self._state = state
        self._stream = Stream()
        self._ready: deque[KeyEvent] = deque()
        self._opened = False

    @property
    def resume_token(self) -> str | None:
        """The position to resume from; None before the first contact.

        It advances with the last event of each batch: store it after you have handled that event.
        """
        return self._state.resume_token

    def open(self) -> None:
        """Returns once all later events will be delivered. Raises QkmsError."""
        if not self._opened:
            self._ready.extend(self._runner._run(self._state.begin(), self._stream))
            self._opened = True
            self._settle()

    def close(self) -> None:
        """Closes the watch, even if another thread is waiting for an event."""
        self._stream.cancel()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> KeyEvent:
        try:
            self.open()
            while not self._ready:
                self._ready.extend(self._runner._run(self._state.batch(), self._stream))
                self._settle()
        except ClientClosed:
            raise StopIteration from None
        event = self._ready.popleft()
        self._settle()
        return event

    def _settle(self) -> None:
        if not self._ready:
            self._state.delivered()

    def __enter__(self) -> Self:
        self.open()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()
