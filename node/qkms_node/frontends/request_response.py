"""Base of the protocols that answer one request after the other: HTTP/1.1 and KMIP."""

import asyncio
import time
from abc import ABC, abstractmethod
from typing import cast

import structlog

from qkms.faults import fault
from qkms_node.api.caller import Caller
from qkms_node.api.limiter import Budget
from qkms_node.api.turns import Turns
from qkms_node.errors import discard_outcome
from qkms_node.frontends.connection import Connection, ListenerProtocol

log = structlog.get_logger(__name__)

ARRIVAL_S = 10.0
"""How long a request may take to arrive, from the moment that it is first found incomplete."""
UNAUTHENTICATED_BYTES = 4 << 10
"""Largest body or message that is received from an unauthenticated peer."""
UNCHARGED_BYTES = 4 << 10
"""Smaller requests are not charged here, so that urgent ones reach the pipeline when the budget is full."""
PART_BYTES = 32 << 10

_tasks: set[asyncio.Task[None]] = set()  # the event loop holds only weak references


class RequestResponseProtocol(ListenerProtocol, ABC):
    """One connection, served by one task. It reads only while that task waits for input.

    Until its response is written, a request is charged to `budget` under the principal `payer`. The charge is
    twice the request's size, to allow for the decoded copy. Afterwards, the part of the response that the peer has
    not read is charged instead.
    """

    filler = b""
    """Bytes that are ignored between requests."""
    transport: Connection
    caller: Caller
    """The owner of the client certificate."""

    def __init__(self, budget: Budget, turns: Turns | None = None) -> None:
        self.turns: Turns = turns or Turns()
        self.payer = ""
        self._budget = budget
        self._charged = self._received = self._entered = 0
        self.buffer = bytearray()
        self.draining = False
        self._loop = asyncio.get_running_loop()
        self._waiter: asyncio.Future[None] | None = None
        self._idle = True
        self._ended = False
        self._blocked = False
        self._arrival_end = 0.0

    @abstractmethod
    async def exchange(self) -> bool:
        """Answers the request that begins in `buffer`. Returns whether another may follow."""

    async def receive(self) -> None:
        """Waits until `buffer` has grown. Raises EOFError, TimeoutError for a slow request, and like `charge`."""
        await self._await_input()
        self.charge()

    @property
    def position(self) -> int:
        """How many bytes of this request have been taken from `buffer`."""
        return self._received - len(self.buffer)

    async def peek(self, size: int) -> bytes:
        """Returns the next few bytes without taking or charging them. Raises EOFError and TimeoutError."""
        while len(self.buffer) < size:
            await self._await_input()
        return bytes(self.buffer[:size])

    async def skip_to(self, position: int) -> None:
        """Discards the rest of a refused request, so that another can follow. Raises like `peek`."""
        while True:
            del self.buffer[: position - self.position]
            self.refund()
            if self.position == position:
                return
            await self._await_input()

    async def reserve(self, size: int) -> None:
        """Charges the next `size` bytes. If much of them is yet to be read, first waits for room in the intake."""
        if self.payer and not self._entered and size - len(self.buffer) > UNCHARGED_BYTES:
            self.charge()
            self.transport.pause_reading()
            begun_s = time.monotonic()
            await self._budget.intake.enter(self.payer, 2 * size)
            self._entered = 2 * size
            if self._arrival_end:
                self._arrival_end += time.monotonic() - begun_s
        self.charge(size)

    async def read(self, size: int) -> bytes:
        """Takes the next `size` bytes. Raises like `receive`."""
        buffer = self.buffer
        parts = []
        await self.reserve(size)
        while len(buffer) < size:
            if len(buffer) > PART_BYTES:  # a buffer that grows on takes more than was charged
                parts.append(bytes(buffer))
                size -= len(buffer)
                buffer.clear()
            await self.receive()
        parts.append(bytes(buffer) if len(buffer) == size else bytes(buffer[:size]))
        del buffer[:size]
        return b"".join(parts)

    def charge(self, expected: int = 0) -> None:
        """Charges the bytes of this request that have arrived, and those of the next `expected` that have not.

        Without a payer, only `expected` counts, because the limit on unauthenticated connections bounds the rest.
        Raises QkmsError RESOURCE_EXHAUSTED.
        """
        size = self._received + max(0, expected - len(self.buffer)) if self.payer else expected
        if size > UNCHARGED_BYTES and 2 * size > self._charged:
            self._budget.take(self.payer, 2 * size - self._charged)
            self._charged = 2 * size

    def refund(self) -> None:
        """Gives back what was charged."""
        if self._charged:
            self._budget.add(self.payer, -self._charged)
            self._charged = 0
        if self._entered:
            self._budget.intake.leave(self.payer, self._entered)
            self._entered = 0

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Starts the task."""
        self.transport = cast(Connection, transport)
        self.caller = transport.get_extra_info("caller")
        self.payer = self.caller.principal
        self._task = self._loop.create_task(self._run())
        _tasks.add(self._task)
        self._task.add_done_callback(_tasks.discard)
        self._task.add_done_callback(discard_outcome)

    def data_received(self, data: bytes) -> None:
        """Buffers input; pauses if nobody waits for it."""
        self.buffer += data
        self._received += len(data)
        if not self._wake():
            self.transport.pause_reading()
            if self.payer:
                self._count(2 * len(data))

    def eof_received(self) -> bool:
        """Keeps the connection open for the response."""
        self._ended = True
        self._wake()
        return True

    def connection_lost(self, exc: Exception | None) -> None:
        """Lets a request in progress finish, unless this node has cut the connection."""
        self._ended = self.draining = True
        self.resume_writing()
        if isinstance(exc, ConnectionAbortedError):
            self._task.cancel()

    def pause_writing(self) -> None:
        """Holds back the next request."""
        self._blocked = True

    def resume_writing(self) -> None:
        """Continues with the next request."""
        self._blocked = False
        self._wake()

    def drain(self) -> None:
        """Closes the connection after the request in progress."""
        self.draining = True
        if self._idle and not self.buffer:
            self.transport.close()

    async def _run(self) -> None:
        buffer = self.buffer
        try:
            while not self.draining:
                self._idle = True
                self._arrival_end = 0.0
                if buffer:
                    await asyncio.sleep(0)  # pipelined requests must not hold the event loop
                while not buffer or buffer[0] in self.filler:
                    if buffer:
                        self._skip_filler()
                    else:
                        await self._expect_input()
                self._idle = False
                self._received = len(buffer)
                continues = await self.exchange()
                self.refund()
                if self._blocked:
                    await self._await_reader()
                if not continues:
                    break
        except EOFError, TimeoutError:
            pass  # the peer is gone, or too slow
        except Exception as error:
            log.error("integration.failed", server=type(self).__name__, **fault(error))
        finally:
            buffer.clear()
            self.refund()
            self.transport.close()

    def _skip_filler(self) -> None:
        self.buffer[:] = self.buffer.lstrip(self.filler)
        self.refund()
        if self.draining:
            self.drain()

    async def _await_reader(self) -> None:
        """Waits until the peer has read the response. Meanwhile, the buffered bytes count against its budget."""
        self._count(self.transport.get_write_buffer_size() + len(self.buffer))
        while self._blocked:
            await self._expect_event()
        self.refund()

    def _count(self, size: int) -> None:
        """Charges memory that is in use already, even beyond the budget."""
        self._budget.add(self.payer, size)
        self._charged += size

    async def _await_input(self) -> None:
        self._arrival_end = self._arrival_end or time.monotonic() + ARRIVAL_S
        async with asyncio.timeout(self._arrival_end - time.monotonic()):
            await self._expect_input()

    def _expect_input(self) -> asyncio.Future[None]:
        if self._ended:
            raise EOFError
        self.transport.resume_reading()
        return self._expect_event()

    def _expect_event(self) -> asyncio.Future[None]:
        waiter = self._waiter = self._loop.create_future()
        return waiter

    def _wake(self) -> bool:
        waiter = self._waiter
        self._waiter = None
        if waiter is None or waiter.done():
            return False
        waiter.set_result(None)
        return True
