"""The stream of a watch, read with grpc.aio."""

import asyncio
import time
from contextlib import suppress
from typing import Any

import grpc.aio

from qkms_client.errors import ClientClosed, DeadlineExceeded, Unavailable
from qkms_client.transport.failures.status import error_of_call
from qkms_client.transport.flow import Event, OpenStream


class AsyncStream:
    """The open stream of one watch."""

    def __init__(self) -> None:
        self._call: Any = None
        self._reading: asyncio.Task[Any] | None = None
        self._reading_since = 0.0
        self._cancelled = False
        self.endpoint = ""

    @property
    def is_open(self) -> bool:
        """Whether it may still need its channel."""
        return not self._cancelled

    def open(self, channel: grpc.aio.Channel, step: OpenStream) -> None:
        """Starts the call in place of the previous one."""
        self._end()
        self.endpoint = step.endpoint
        self._call = channel.unary_stream(
            step.method.path,
            request_serializer=step.method.request.SerializeToString,
            response_deserializer=step.method.response.FromString,
        )(step.request, metadata=step.metadata or None)

    async def receive(self, timeout: float | None) -> Event:
        """Returns the next message, or the reason why there is none."""
        if self._cancelled:
            raise ClientClosed("the watch is closed")
        reading = self._read()
        left = None if timeout is None else self._reading_since + timeout - time.monotonic()
        await asyncio.wait([reading], timeout=left)
        if not reading.done():
            return Event(time.monotonic(), error=DeadlineExceeded("the node fell silent"))
        if self._reading is reading:  # otherwise another task has taken it, and reads on
            self._reading = None
        if self._cancelled:
            raise ClientClosed("the watch is closed")
        try:
            message = reading.result()
        except grpc.aio.AioRpcError as error:
            # The traceback forms a cycle with the call, and a closed channel keeps dialling while a call exists.
            error.__traceback__ = None
            return Event(time.monotonic(), error=error_of_call(error))
        except asyncio.CancelledError:
            return Event(time.monotonic(), error=Unavailable("the connection was closed"))
        if message is grpc.aio.EOF:
            return Event(time.monotonic(), error=Unavailable("the node ended the watch"))
        return Event(time.monotonic(), response=message)

    def cancel(self) -> None:
        """Ends the stream permanently; a pending receive returns."""
        self._cancelled = True
        self._end()

    def __del__(self) -> None:
        if self._reading is not None:
            with suppress(RuntimeError):  # the event loop is closed
                self._reading.cancel()

    def _read(self) -> asyncio.Task[Any]:
        """Reads in a task that continues if the caller is cancelled: gRPC would otherwise end the stream."""
        if self._reading is None:
            self._reading = asyncio.create_task(self._call.read())
            self._reading.add_done_callback(_retrieve_error)
            self._reading_since = time.monotonic()
        return self._reading

    def _end(self) -> None:
        self._reading = None
        if self._call is not None:
            self._call.cancel()


def _retrieve_error(reading: asyncio.Task[Any]) -> None:
    """Keeps asyncio from reporting an error that nobody waits for any more."""
    if not reading.cancelled():
        reading.exception()
