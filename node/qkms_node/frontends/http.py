"""An HTTP/1.1 server that authenticates a request before it reads the body.

llhttp parses heads and chunks. It knows a fixed list of methods, without Vault's LIST, so it is given one head at
a time with the method replaced (docs/internals/decisions/listeners.md).
"""

import re
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from functools import lru_cache
from http.client import responses
from typing import Protocol
from urllib.parse import parse_qsl, unquote, urlsplit

import structlog
from httptools import HttpParserError, HttpParserUpgrade, HttpRequestParser

from qkms.faults import fault
from qkms.tls import Chain
from qkms_node.api.caller import Caller
from qkms_node.api.limiter import Budget
from qkms_node.api.turns import SMALL_BYTES, Account, Turns, choose_account
from qkms_node.errors import QkmsError
from qkms_node.frontends.request_response import ARRIVAL_S, UNAUTHENTICATED_BYTES, RequestResponseProtocol

log = structlog.get_logger(__name__)

MAX_HEAD_BYTES = 64 << 10
MAX_HEADERS = MAX_QUERY_FIELDS = 100
MAX_CHUNKS = 16_384

_END_OF_HEAD = re.compile(rb"\n\r?\n")
_METHOD = re.compile(rb"([A-Za-z_-]{1,32}) ")
_CHUNKED_HEAD = b"POST / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n"
_BLANK_LINE = b"\r\n\r\n"


async def _no_body(_: int) -> bytes:
    return b""


@dataclass(slots=True, repr=False)
class Request:
    """A request. `path` is decoded; `headers` are by their names in lower case."""

    method: str
    path: str
    query: Mapping[str, str]
    headers: Mapping[str, str]
    body: bytes
    """Empty until the request is authenticated."""
    caller: Caller
    """The owner of the connection's client certificate; without a principal if there is none."""
    target: str = ""
    """The path and query as they were sent, for signatures."""
    chain: Chain | None = None
    """The client's certificates."""
    receive_body: Callable[[int], Awaitable[bytes]] = _no_body
    """For `authenticate`, if the body has the credential or is signed; takes its limit. Raises QkmsError."""


@dataclass(slots=True, repr=False)
class Response:
    """A response; `headers` besides length, type and caching. `is_last`: the connection closes after it."""

    status: int
    body: bytes = b""
    headers: Mapping[str, str] = field(default_factory=dict)
    content_type: str = "application/json"
    is_last: bool = False


class HttpError(QkmsError):
    """A request that HTTP alone shows to be wrong, or whose handling failed."""

    def __init__(self, status: int, message: str) -> None:
        super().__init__("INTERNAL" if status == 500 else "INVALID_FIELD", message)
        self.status = status


class Frontend(Protocol):
    """A protocol on top of HTTP."""

    max_body: int
    """Maximum size of a request's body in bytes."""

    async def authenticate(self, request: Request) -> Caller:
        """Returns the caller of a request whose body has not been read. May raise QkmsError."""

    async def serve(self, caller: Caller, request: Request) -> Response:
        """Answers a request. If `caller` has no principal, the body is withheld. May raise QkmsError."""

    async def refuse(self, caller: Caller, request: Request, error: QkmsError) -> Response:
        """Audits an error that the server, `authenticate` or `serve` has raised, and returns its response.

        `request` is empty if no valid request head was received.
        """


class HttpConnection(RequestResponseProtocol):
    """Serves requests of any method."""

    filler = b"\r\n"

    def __init__(self, frontend: Frontend, budget: Budget, turns: Turns | None = None) -> None:
        super().__init__(budget, turns)
        self._frontend = frontend
        self._length: int | None = 0  # of the current body; None: it is chunked
        self._body: bytes | None = None
        self._keep_alive = self._expects_continue = False

    async def exchange(self) -> bool:
        """Answers one request."""
        frontend = self._frontend
        caller = self.caller
        request = None
        end = None  # of a request whose body can be skipped if the budget refuses it
        try:
            head = await self._read_head()
            is_small = len(head) <= SMALL_BYTES
            request = self._parse(head) if is_small else await self.turns.parse(self.payer, self._parse, head)
            caller = await frontend.authenticate(request)
            if caller.principal:
                self._claim_connection(caller.principal)
                if self._length and self._length <= frontend.max_body and not self._expects_continue:
                    end = self.position + self._length
                request.body = await self._receive_body(frontend.max_body)
            elif self._length is not None and self._length <= UNAUTHENTICATED_BYTES:
                await self._receive_body(frontend.max_body)  # and discard it, so that the connection can go on
            response = await self.turns.run(_choose_account(caller, request), frontend.serve(caller, request))
        except EOFError:
            raise
        except Exception as error:
            end = end if isinstance(error, QkmsError) else None
            request = request or Request("", "", {}, {}, b"", caller, "", self.transport.get_extra_info("chain"))
            refusing = frontend.refuse(caller, request, _as_refusal(error, request))
            response = await self.turns.run(_choose_account(caller, request), refusing)
        is_read = self._body is not None
        continues = self._keep_alive and (is_read or end is not None) and not (self.draining or response.is_last)
        self._body = None
        self._keep_alive = False
        self.transport.write(_encode(response, with_body=request.method != "HEAD", last=not continues))
        if continues and not is_read and end is not None:
            await self.skip_to(end)
        return continues

    def _claim_connection(self, principal: str) -> None:
        if principal != self.payer:
            self.refund()
            self.payer = principal
            self.charge()
        if not self.transport.authenticate(principal):
            self._keep_alive = False
            raise QkmsError(
                "RESOURCE_EXHAUSTED",
                f"{principal} has reached its limit of connections at this node; close some, or use another node",
                retry_after_s=1.0,
            )

    async def _read_head(self) -> bytes:
        buffer = self.buffer
        searched = 0
        self.charge()
        while (end := _END_OF_HEAD.search(buffer, searched, MAX_HEAD_BYTES)) is None:
            if len(buffer) >= MAX_HEAD_BYTES:
                raise HttpError(431, f"the request's head is larger than {MAX_HEAD_BYTES} bytes")
            searched = max(0, len(buffer) - 2)
            await self.receive()
        head = bytes(buffer[: end.end()])
        del buffer[: len(head)]
        return head.replace(b"\n", b"\r\n") if head.endswith(b"\n\n") else head  # as typed into a terminal

    def _parse(self, head: bytes) -> Request:
        method = _METHOD.match(head)
        if method is None:
            raise HttpError(400, "the request does not begin with a method")
        if head.count(b"\n") > MAX_HEADERS + 2:
            raise HttpError(431, f"the request has more than {MAX_HEADERS} headers")
        parsed = _Head()
        parser = HttpRequestParser(parsed)
        try:
            parser.feed_data(b"POST " + head[method.end() :])
        except HttpParserUpgrade:
            pass  # a server may ignore an offer to change protocols
        except HttpParserError as error:
            raise HttpError(400, f"the request is not valid HTTP: {error}") from None
        version = parser.get_http_version()
        headers = parsed.headers
        if version not in ("1.1", "1.0"):
            raise HttpError(505, "this listener speaks HTTP/1.1")
        if version == "1.1" and "host" not in headers:
            raise HttpError(400, "the request has no Host header")
        self._length = _body_length(head, headers, version)
        self._expects_continue = version == "1.1" and headers.get("expect", "").lower() == "100-continue"
        path, query = _split_target(parsed.target)
        self._keep_alive = version == "1.1" and "close" not in headers.get("connection", "").lower()
        if self._length == 0:
            self._body = b""
        chain = self.transport.get_extra_info("chain")
        return Request(
            method[1].decode(), path, query, headers, b"", self.caller, parsed.target, chain, self._receive_body
        )

    async def _receive_body(self, limit: int) -> bytes:
        if self._body is None:
            _check_size(self._length or 0, limit)
            if self._expects_continue and not self.buffer:
                await self.reserve(self._length or 0)
                self.transport.write(b"HTTP/1.1 100 Continue\r\n\r\n")
            self._body = await (self._read_chunks(limit) if self._length is None else self.read(self._length))
        return self._body

    async def _read_chunks(self, limit: int) -> bytes:
        chunks = _Chunks()
        parser = HttpRequestParser(chunks)
        parser.feed_data(_CHUNKED_HEAD)
        while not await self.turns.parse(self.payer, self._feed_chunks, parser, chunks, limit):
            if not self.payer:
                self.charge(len(chunks.body))
            await self.receive()
        return bytes(chunks.body)

    def _feed_chunks(self, parser: HttpRequestParser, chunks: _Chunks, limit: int) -> bool:
        """Parses what has arrived, and returns whether the body is complete.

        A chunked body ends with a blank line. The parser is fed up to each, so it sees no next request.
        """
        buffer = self.buffer
        while not chunks.complete and len(buffer) >= len(_BLANK_LINE):
            found = buffer.find(_BLANK_LINE)
            size = found + len(_BLANK_LINE) if found >= 0 else len(buffer) - len(_BLANK_LINE) + 1
            try:
                parser.feed_data(buffer[:size])
            except HttpParserError as error:
                raise HttpError(400, f"the chunks of the body are not valid: {error}") from None
            del buffer[:size]
            chunks.fed += size
            # Sizes, extensions and trailers count as soon as they exceed what a head may have.
            _check_size(max(len(chunks.body), chunks.fed - MAX_HEAD_BYTES - 8 * chunks.count), limit)
            if chunks.count > MAX_CHUNKS:
                raise HttpError(413, f"the body has more than {MAX_CHUNKS} chunks; send larger ones")
            chunks.count += found >= 0
        return chunks.complete


class _Head:
    """Receives the callbacks of llhttp for a head."""

    def __init__(self) -> None:
        self.target = ""
        self.headers: dict[str, str] = {}

    def on_url(self, url: bytes) -> None:
        self.target = url.decode("latin-1")

    def on_header(self, name: bytes, value: bytes) -> None:
        self.headers[name.lower().decode("latin-1")] = value.rstrip(b" \t").decode("latin-1")


class _Chunks:
    """Receives the callbacks of llhttp for a chunked body. Trailers are ignored."""

    def __init__(self) -> None:
        self.body = bytearray()
        self.count = self.fed = 0
        self.complete = False

    def on_chunk_header(self) -> None:
        self.count += 1

    def on_body(self, data: bytes) -> None:
        self.body += data

    def on_message_complete(self) -> None:
        self.complete = True


def _choose_account(caller: Caller, request: Request) -> Account:
    return choose_account(caller.principal, len(request.target) + len(request.body))


def _check_size(size: int, limit: int) -> None:
    if size > limit:
        raise HttpError(413, f"the body is larger than {limit} bytes")


def _body_length(head: bytes, headers: Mapping[str, str], version: str) -> int | None:
    """None for a chunked body. llhttp has refused malformed, repeated and contradictory lengths."""
    coding = headers.get("transfer-encoding")
    if coding is None:
        return int(headers.get("content-length", "").lstrip("0") or 0)
    repeated = head.lower().count(b"\ntransfer-encoding:") > 1  # `headers` has only the last
    if repeated or coding.lower() != "chunked" or version != "1.1" or "content-length" in headers:
        raise HttpError(501, "the only transfer coding is chunked, in HTTP/1.1")
    return None


def _split_target(target: str) -> tuple[str, Mapping[str, str]]:
    """Refuses what `urlsplit` cannot read, so that frontends may use it on the target."""
    if target.startswith("/") and "//" not in target and "?" not in target and "#" not in target:
        return unquote(target), {}
    with suppress(ValueError):
        url = urlsplit(target)
        return unquote(url.path), dict(parse_qsl(url.query, True, max_num_fields=MAX_QUERY_FIELDS))
    raise HttpError(400, f"the address cannot be read, or has more than {MAX_QUERY_FIELDS} query parameters")


def _as_refusal(error: Exception, request: Request) -> QkmsError:
    if isinstance(error, QkmsError):
        return error
    if isinstance(error, TimeoutError):
        return HttpError(408, f"the request did not arrive within {ARRIVAL_S:g} s")
    # The text of an unexpected error is not logged: it may hold a secret.
    log.error("integration.failed", method=request.method, path=request.path[:200], **fault(error))
    return HttpError(500, "internal error; the node's log has the details")


def _encode(response: Response, *, with_body: bool, last: bool) -> bytes:
    body = response.body if response.status not in (204, 304) else b""
    head = _common_head(response.status, response.content_type if body else "", last)
    if response.headers:
        head += "".join(f"{name}: {value}\r\n" for name, value in response.headers.items()).encode("latin-1")
    return b"%bContent-Length: %d\r\n\r\n%b" % (head, len(body), body if with_body else b"")


@lru_cache(maxsize=256)
def _common_head(status: int, content_type: str, last: bool) -> bytes:
    lines = [f"HTTP/1.1 {status} {responses.get(status, 'Unknown')}", "Cache-Control: no-store"]
    if content_type:
        lines.append(f"Content-Type: {content_type}")
    if last:
        lines.append("Connection: close")
    return "".join(f"{line}\r\n" for line in lines).encode("latin-1")
