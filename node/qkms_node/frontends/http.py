"""An HTTP/1.1 server for the protocols of other systems, on h11.

aiohttp, which serves encryptors, refuses methods that it does not know, such as LIST of Vault.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from urllib.parse import parse_qsl, unquote, urlsplit

import h11
import structlog

from qkms_node.errors import fault
from qkms_node.frontends.connections import Connection, Server
from qkms_qkd.identity import PeerCertificate

log = structlog.get_logger(__name__)

MAX_HEADERS = 64 << 10
IDLE_S, ARRIVAL_S, WRITE_S, LINGER_S = 120.0, 10.0, 30.0, 2.0
"""Time between two requests, for a request or response to arrive, and for the rest of a refused request."""


@dataclass(frozen=True, repr=False)
class Request:
    """A complete request. `path` is decoded; `headers` are by their names in lower case."""

    method: str
    path: str
    query: Mapping[str, str]
    headers: Mapping[str, str]
    body: bytes
    certificate: PeerCertificate
    target: str = ""
    """The path and query as they were sent, for signatures."""


@dataclass(frozen=True, repr=False)
class Response:
    """A response; `headers` besides length, type and caching."""

    status: int
    body: bytes = b""
    headers: Mapping[str, str] = field(default_factory=dict)
    content_type: str = "application/json"


Serve = Callable[[Request], Awaitable[Response]]
Refuse = Callable[[int, str], Response]
"""Makes the protocol's own answer to a request that HTTP alone shows to be wrong, by status and reason."""


class _TooLarge(Exception):
    pass


class _Unreadable(Exception):
    pass


class HttpServer(Server):
    """Serves requests of any method. `max_body`: maximum size of a request's body in bytes."""

    def __init__(self, serve: Serve, refuse: Refuse, max_body: int) -> None:
        super().__init__()
        self._serve = serve
        self._refuse = refuse
        self.max_body = max_body

    async def converse(self, connection: Connection) -> None:
        """Answers requests until either side ends the connection."""
        await _Conversation(connection).run(self)

    async def answer(self, request: Request) -> Response:
        """The response of the protocol. The text of an unexpected error is not logged: it may hold a secret."""
        try:
            return await self._serve(request)
        except Exception as error:
            log.error("integration.failed", method=request.method, path=request.path[:200], **fault(error))
            return self._refuse(500, "internal error; the node's log has the details")

    def refusal(self, status: int, reason: str) -> Response:
        """See Refuse."""
        return self._refuse(status, reason)


class _Conversation:
    """The requests of one connection."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._reader, self._writer = connection.reader, connection.writer
        self._http = h11.Connection(h11.SERVER, max_incomplete_event_size=MAX_HEADERS)
        self._certificate = connection.certificate
        self._only_head = False

    async def run(self, server: HttpServer) -> None:
        """Answers requests until either side ends the connection."""
        while not server.stopping:
            try:
                self._connection.busy = False
                async with asyncio.timeout(IDLE_S):
                    head = await self._next()
                self._connection.busy = True
                if not isinstance(head, h11.Request):
                    return
                self._only_head = head.method == b"HEAD"
                async with asyncio.timeout(ARRIVAL_S):
                    request = await self._whole(head, server.max_body)
                response = await server.answer(request)
            except h11.RemoteProtocolError as error:
                response = server.refusal(error.error_status_hint, str(error))
            except _TooLarge:
                response = server.refusal(413, f"the body is larger than {server.max_body} bytes")
            except _Unreadable as error:
                response = server.refusal(400, str(error))
            unread = self._http.their_state is not h11.DONE
            if not await self._send(response, last=server.stopping or unread):
                await self._linger()
                return
            self._http.start_next_cycle()

    async def _next(self) -> object:
        while True:
            event = self._http.next_event()
            if event is not h11.NEED_DATA:
                return event
            if self._http.they_are_waiting_for_100_continue:
                go_on = h11.InformationalResponse(status_code=100, headers=[])
                self._writer.write(self._http.send(go_on) or b"")
            self._http.receive_data(await self._reader.read(65_536))

    async def _whole(self, head: h11.Request, most: int) -> Request:
        parts, size = [], 0
        while isinstance(event := await self._next(), h11.Data):
            size += len(event.data)
            if size > most:
                raise _TooLarge
            parts.append(bytes(event.data))
        target = head.target.decode("latin-1")
        try:
            url = urlsplit(target)
            query = dict(parse_qsl(url.query, keep_blank_values=True, max_num_fields=100))
        except ValueError as error:
            raise _Unreadable(f"the address cannot be read: {error}") from error
        return Request(
            head.method.decode("latin-1"),
            unquote(url.path),
            query,
            {name.decode("latin-1"): value.decode("latin-1") for name, value in head.headers},
            b"".join(parts),
            self._certificate,
            target,
        )

    async def _send(self, response: Response, *, last: bool) -> bool:
        """Returns whether the connection can serve another request."""
        if self._http.our_state not in (h11.IDLE, h11.SEND_RESPONSE):
            return False
        headers = [("Content-Length", str(len(response.body))), ("Cache-Control", "no-store")]
        if response.body:
            headers.append(("Content-Type", response.content_type))
        headers += [*response.headers.items(), *([("Connection", "close")] if last else [])]
        sent = [self._http.send(h11.Response(status_code=response.status, headers=headers))]
        if response.body and not self._only_head:
            sent.append(self._http.send(h11.Data(data=response.body)))
        sent.append(self._http.send(h11.EndOfMessage()))
        self._writer.write(b"".join(filter(None, sent)))
        async with asyncio.timeout(WRITE_S):
            await self._writer.drain()
        return {self._http.our_state, self._http.their_state} == {h11.DONE}

    async def _linger(self) -> None:
        """Reads the rest of a refused body. Closing before that can take the response away from the client."""
        if self._http.their_state is not h11.DONE:
            with suppress(TimeoutError):
                async with asyncio.timeout(LINGER_S):
                    while await self._reader.read(65_536):
                        pass
