"""The stream of a watch, read with blocking gRPC."""

import os
import time
from concurrent.futures import Future
from typing import Any

import grpc

from qkms_client.errors import ClientClosed, DeadlineExceeded, Unavailable
from qkms_client.transport.failures.status import error_of_call
from qkms_client.transport.flow import Event, Forked, OpenStream
from qkms_client.transport.process.background import clean_up, start
from qkms_client.transport.process.greenlets import call_stream, is_in_hub
from qkms_client.transport.process.interruptions import is_within_call


class Stream:
    """The open stream of one watch."""

    def __init__(self) -> None:
        self._call: Any = None
        self._reading: Future[Event] | None = None
        self._reading_since = 0.0
        self._cancelled = False
        self._pid = 0
        self.endpoint = ""

    @property
    def is_open(self) -> bool:
        """Whether it may still need its channel."""
        return not self._cancelled

    def open(self, channel: grpc.Channel, step: OpenStream) -> None:
        """Begins the call, in place of the one before."""
        self._end()
        self._call = call_stream(channel, step)
        self._pid = os.getpid()
        self.endpoint = step.endpoint

    def receive(self, timeout: float | None) -> Event:
        """The next message, or why there is none; the same again until `advance`."""
        if self._cancelled:
            raise ClientClosed("the watch is closed")
        if self._pid != os.getpid():
            return Event(time.monotonic(), error=Forked("the stream belongs to the parent process"))
        reading = self._read()
        try:
            event = reading.result(None if timeout is None else self._reading_since + timeout - time.monotonic())
        except TimeoutError:
            self._end()
            return Event(time.monotonic(), error=DeadlineExceeded("the node fell silent"))
        if event.error is not None and not self.is_open:
            raise ClientClosed("the watch is closed")
        return event

    def advance(self) -> None:
        """Records that the result of `receive` has reached its flow, which no interruption can undo."""
        if (reading := self._reading) is not None and reading.done():
            self._reading = None

    def cancel(self) -> None:
        """Ends the stream permanently; a receive in progress returns."""
        self._cancelled = True
        if self._call is not None and (is_within_call() or is_in_hub()):
            clean_up(self._call.cancel, self._pid)
        else:
            self._end()

    def __del__(self) -> None:
        if self._reading is not None:  # otherwise nothing holds the call, and gRPC cancels it
            clean_up(self._call.cancel, self._pid)

    def _read(self) -> Future[Event]:
        """Reads in a thread that continues if the caller is interrupted, as by `gevent.Timeout`."""
        reading = self._reading
        if reading is None:
            self._reading_since = time.monotonic()
            self._reading = reading = Future()
            if not start("qkms-watch", _read_message, self._call, reading):
                _read_message(self._call, reading)
        return reading

    def _end(self) -> None:
        self._reading = None
        if self._pid == os.getpid():
            self._call.cancel()


def _read_message(call: Any, reading: Future[Event]) -> None:
    try:
        message = next(call)
    except StopIteration:
        reading.set_result(Event(time.monotonic(), error=Unavailable("the node ended the watch")))
    except grpc.RpcError as error:
        # Nobody waits for this result after any other cancellation.
        failure = Forked("a fork has ended the stream") if call.cancelled() else error_of_call(error)
        reading.set_result(Event(time.monotonic(), error=failure))
    except Exception as error:
        reading.set_exception(error)
    else:
        reading.set_result(Event(time.monotonic(), response=message))
