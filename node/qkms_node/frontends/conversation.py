"""Base of the protocols that answer one request after the other: HTTP/1.1 and KMIP."""

import asyncio
import time
from abc import ABC, abstractmethod
from typing import cast

import structlog

from qkms_node.api.caller import Caller
from qkms_node.api.limiter import Budget
from qkms_node.errors import fault
from qkms_node.frontends.connection import Connection, Served

log = structlog.get_logger(__name__)

ARRIVAL_S = 10.0
"""How long a request may take to arrive, from the moment that it is first found incomplete."""
UNAUTHENTICATED_BYTES = 4 << 10
"""Largest body or message that is received from an unauthenticated peer."""
UNCHARGED_BYTES = 32 << 10
"""Smaller requests are not charged while they arrive: the limit of connections bounds them."""

_tasks: set[asyncio.Task[None]] = set()  # the event loop holds only weak references


class Conversation(Served, ABC):
    """One connection, served by one task. Reads on only while that task waits for input.

    Unfinished requests and unread responses are charged to the `budget` of `payer`, a principal.
    """

    transport: Connection
    caller: Caller
    """The owner of the client certificate."""

    def __init__(self, budget: Budget) -> None:
        self.payer = ""
        self._budget = budget
        self._charged = 0
        self.buffer = bytearray()
        self.draining = False
        self._loop = asyncio.get_running_loop()
        self._waiter: asyncio.Future[None] | None = None
        self._idle, self._ended, self._blocked = True, False, False
        self._arrival_end = 0.0

    @abstractmethod
    async def exchange(self) -> bool:
        """Answers the request that begins in `buffer`. Returns whether another may follow."""

    async def receive(self) -> None:
        """Waits until `buffer` has grown. Raises EOFError, and TimeoutError if the request takes too long."""
        self._arrival_end = self._arrival_end or time.monotonic() + ARRIVAL_S
        async with asyncio.timeout(self._arrival_end - time.monotonic()):
            await self._expect_input()

    async def read(self, size: int) -> bytes:
        """Takes the next `size` bytes. Raises like `receive` and `charge`."""
        buffer, parts = self.buffer, []
        if len(buffer) < size:
            try:
                self.charge(size)
                while len(buffer) < size:
                    if len(buffer) > UNCHARGED_BYTES:  # a buffer that grows on takes more than was charged
                        parts.append(bytes(buffer))
                        size -= len(buffer)
                        buffer.clear()
                    await self.receive()
            finally:
                self.refund()
        parts.append(bytes(buffer) if len(buffer) == size else bytes(buffer[:size]))
        del buffer[:size]
        return b"".join(parts)

    def charge(self, size: int) -> None:
        """Reserves `size` bytes in all for the request that is arriving. Raises QkmsError RESOURCE_EXHAUSTED."""
        if size > max(UNCHARGED_BYTES, self._charged):
            self._budget.take(self.payer, size - self._charged)
            self._charged = size

    def refund(self) -> None:
        """Gives back what was charged. The pipeline charges a complete request itself."""
        if self._charged:
            self._budget.add(self.payer, -self._charged)
            self._charged = 0

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Starts the task."""
        self.transport = cast(Connection, transport)
        self.caller = transport.get_extra_info("caller")
        self.payer = self.caller.principal
        self._task = self._loop.create_task(self._run())
        _tasks.add(self._task)
        self._task.add_done_callback(_tasks.discard)

    def data_received(self, data: bytes) -> None:
        """Buffers input; pauses if nobody waits for it."""
        self.buffer += data
        if not self._wake():
            self.transport.pause_reading()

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
        """Goes on to the next request."""
        self._blocked = False
        self._wake()

    def drain(self) -> None:
        """Closes the connection after the request in progress."""
        self.draining = True
        if self._idle and not self.buffer:
            self.transport.close()

    async def _run(self) -> None:
        try:
            while not self.draining:
                self._idle, self._arrival_end = True, 0.0
                if self.buffer:
                    await asyncio.sleep(0)  # pipelined requests must not hold the event loop
                while not self.buffer:
                    await self._expect_input()
                self._idle = False
                goes_on = await self.exchange()
                if self._blocked:
                    await self._await_reader()
                if not goes_on:
                    break
        except (EOFError, TimeoutError):
            pass  # the peer is gone, or too slow
        except Exception as error:
            log.error("integration.failed", server=type(self).__name__, **fault(error))
        finally:
            self.buffer.clear()
            self.transport.close()

    async def _await_reader(self) -> None:
        """Waits until the peer has taken the response, which counts against its next requests meanwhile."""
        self._charged = self.transport.get_write_buffer_size()
        self._budget.add(self.payer, self._charged)
        try:
            while self._blocked:
                await self._expect_event()
        finally:
            self.refund()

    def _expect_input(self) -> asyncio.Future[None]:
        if self._ended:
            raise EOFError
        self.transport.resume_reading()
        return self._expect_event()

    def _expect_event(self) -> asyncio.Future[None]:
        waiter = self._waiter = self._loop.create_future()
        return waiter

    def _wake(self) -> bool:
        waiter, self._waiter = self._waiter, None
        if waiter is None or waiter.done():
            return False
        waiter.set_result(None)
        return True
