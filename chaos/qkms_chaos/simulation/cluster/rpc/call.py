"""One gRPC call: the client's end, the server's end, and the two ordered pipes between them."""

import asyncio
from collections import deque
from collections.abc import Callable, Generator
from dataclasses import dataclass
from functools import partial
from typing import Any, NoReturn, Protocol

import grpc
import grpc.aio

from qkms_chaos.simulation.agenda import Agenda

BLOCKED_RETRY_S = 0.1

Metadata = tuple[tuple[str, Any], ...]


@dataclass(frozen=True)
class Status:
    """How a call ended."""

    code: grpc.StatusCode
    details: str = ""
    metadata: Metadata = ()


RESET = Status(grpc.StatusCode.UNAVAILABLE, "Socket closed")
REFUSED = Status(grpc.StatusCode.UNAVAILABLE, "failed to connect to all addresses")
TOO_LATE = Status(grpc.StatusCode.DEADLINE_EXCEEDED, "Deadline Exceeded")
CANCELLED = Status(grpc.StatusCode.CANCELLED)


class Path(Protocol):
    """One direction between two machines."""

    def draw_delay(self) -> float: ...
    def is_blocked(self) -> bool: ...


class Pipe:
    """Runs the arrivals of messages in order. While its path is blocked they wait, as in TCP."""

    def __init__(self, agenda: Agenda, path: Path) -> None:
        self._agenda = agenda
        self._path = path
        self._waiting: deque[tuple[float, Callable[[], object]]] = deque()

    def send(self, arrive: Callable[[], object]) -> None:
        """Sends a message, which `arrive` delivers."""
        self._waiting.append((self._agenda.now + self._path.draw_delay(), arrive))
        if len(self._waiting) == 1:
            self._agenda.at(self._waiting[0][0], self._pump)

    def _pump(self) -> None:
        if self._path.is_blocked():
            self._agenda.after(BLOCKED_RETRY_S, self._pump)
            return
        _, arrive = self._waiting.popleft()
        if self._waiting:
            self._agenda.at(self._waiting[0][0], self._pump)
        arrive()


class _Inbox:
    """Messages that have arrived. Once it is closed and empty, `take` returns EOF."""

    def __init__(self) -> None:
        self._messages: deque[bytes] = deque()
        self._changed = asyncio.Event()
        self._closed = False

    def put(self, message: bytes) -> None:
        if not self._closed:
            self._messages.append(message)
            self._changed.set()

    def close(self) -> None:
        self._closed = True
        self._changed.set()

    async def take(self) -> Any:
        while not self._messages and not self._closed:
            self._changed.clear()
            await self._changed.wait()
        return self._messages.popleft() if self._messages else grpc.aio.EOF


class Aborted(Exception):
    """A handler has ended its call with `status`."""

    def __init__(self, status: Status) -> None:
        self.status = status


class ServerCall:
    """What grpcio passes to a handler as its context. `task` runs the handler. `client`: the calling process."""

    client = ""
    is_at_crypto_port = False
    timeout_s: float | None = None
    metadata: Metadata = ()
    request: Any = None
    """The message, unless the call streams its requests."""

    def __init__(self, method: str, certificate: dict[str, list[bytes]], respond: Callable[[bytes], None]) -> None:
        self.method = method
        self.requests = _Inbox()
        self.task: asyncio.Task[None] | None = None
        self.trailers: Metadata = ()
        self._certificate = certificate
        self._respond = respond

    def cancel(self) -> None:
        """Cancels the handler, as grpcio does when the client is gone."""
        if self.task is not None:
            self.task.cancel()

    async def read(self) -> Any:
        return await self.requests.take()

    async def write(self, response: bytes) -> None:
        self._respond(response)

    async def abort(self, code: grpc.StatusCode, details: str, metadata: Metadata) -> NoReturn:
        raise Aborted(Status(code, details, metadata))

    def auth_context(self) -> dict[str, list[bytes]]:
        return self._certificate

    def peer(self) -> str:
        return ""

    def invocation_metadata(self) -> Metadata:
        return self.metadata

    def set_trailing_metadata(self, metadata: Metadata) -> None:
        self.trailers = metadata

    def add_done_callback(self, callback: Callable[[object], None]) -> None:
        assert self.task is not None
        self.task.add_done_callback(callback)


class ClientCall:
    """What a channel of grpcio returns, for every kind of method. `served`: the other end."""

    served: ServerCall

    def __init__(self, outgoing: Pipe, encode: Callable[[Any], bytes], decode: Callable[[bytes], Any]) -> None:
        self.responses = _Inbox()
        self.status: Status | None = None
        self.on_end: list[Callable[[], object]] = []
        self._outgoing = outgoing
        self._encode = encode
        self._decode = decode

    def send(self, request: Any) -> None:
        """Sends a request."""
        self._outgoing.send(partial(self.served.requests.put, self._encode(request)))

    def end(self, status: Status) -> None:
        """Ends the call at the client, unless it has ended."""
        if self.status is None:
            self.status = status
            self.responses.close()
            for notify in self.on_end:
                notify()

    def give_up(self, status: Status) -> None:
        """Ends the call at the client, and then at the server."""
        if self.status is None:
            self.end(status)
            self._outgoing.send(self.served.cancel)

    def cancel(self) -> None:
        self.give_up(CANCELLED)

    def __await__(self) -> Generator[Any, None, Any]:
        return self.read().__await__()

    async def read(self) -> Any:
        try:
            message = await self.responses.take()
        except asyncio.CancelledError:
            self.cancel()
            raise
        if self.status is CANCELLED:
            raise asyncio.CancelledError
        if message is not grpc.aio.EOF:
            return self._decode(message)
        assert self.status is not None
        if self.status.code is grpc.StatusCode.OK:
            return message
        metadata: Any = self.status.metadata
        raise grpc.aio.AioRpcError(self.status.code, grpc.aio.Metadata(), metadata, self.status.details)

    async def write(self, request: Any) -> None:
        if self.status is not None:
            raise asyncio.InvalidStateError("the call has ended")
        self.send(request)

    async def done_writing(self) -> None:
        self._outgoing.send(self.served.requests.close)

    async def trailing_metadata(self) -> Metadata:
        return self.served.trailers
