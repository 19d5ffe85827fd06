"""The calls of a simulated pod, each on a TLS connection of its own."""

import asyncio
import json
from base64 import b64decode
from typing import Any, cast
from urllib.parse import unquote

import grpc
import hpack

from qkms import tls
from qkms.addresses import split_address
from qkms_chaos.bench.measure.h2_client import headers
from qkms_client.errors import QkmsError, Unavailable
from qkms_client.transport.failures.status import DETAILS_KEY, NotSent, error_of
from qkms_node.frontends.http2 import frames as h2
from qkms_node.frontends.http2.sending import message

_CODES = {str(code.value[0]): code for code in grpc.StatusCode}
_AUTHORITY = hpack.Encoder().encode([hpack.NeverIndexedHeaderTuple(b":authority", b"qkms")])


class Channel(asyncio.Protocol):
    """A TLS connection. It uses `qkms.tls`, which offers the SDK's key exchange and is faster than `ssl`."""

    def __init__(self, session: tls.Session) -> None:
        self.reader = asyncio.StreamReader()
        self._session = session
        self._unsent = b""
        self._transport: asyncio.Transport

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self.data_received(b"")

    def data_received(self, data: bytes) -> None:
        try:
            self.reader.feed_data(self._session.receive(data))
        except tls.TlsError:
            self.close()
        else:
            self.write(b"")

    def connection_lost(self, exc: Exception | None) -> None:
        self.reader.feed_eof()

    def write(self, data: bytes) -> None:
        """Sends the data, once the handshake is done."""
        self._unsent += data
        if self._transport.is_closing():
            return
        output = self._session.drain()
        if self._unsent and self._session.established:
            output = output + self._session.send(self._unsent)
            self._unsent = b""
        self._transport.write(output)

    def close(self) -> None:
        """Cuts the connection."""
        self._transport.abort()


async def connect(address: str, context: tls.Context, timeout_s: float) -> Channel:
    """Begins the handshake, and does not wait for it. Raises NotSent."""
    (host, port) = split_address(address)
    loop = asyncio.get_running_loop()
    try:
        async with asyncio.timeout(timeout_s):
            return (await loop.create_connection(lambda: Channel(tls.Session(context, host)), host, port))[1]
    except OSError:
        raise NotSent("no connection") from None


def encode_call(method: str, request: bytes) -> bytes:
    """All that a client sends for the first call of a connection."""
    head = h2.frame(h2.Type.HEADERS, h2.Flag.END_HEADERS, 1, _AUTHORITY + headers(method))
    return h2.PREFACE + h2.settings({}) + head + h2.frame(h2.Type.DATA, h2.Flag.END_STREAM, 1, message(request))


async def call_grpc(channel: Channel, call: bytes) -> bytes:
    """Sends what `encode_call` has returned, and returns the response. Raises QkmsError, OSError, EOFError."""
    channel.write(call)
    decoder = hpack.Decoder()
    body = b""
    metadata = dict[str, str]()
    while "grpc-status" not in metadata:
        kind, payload = await _read_frame(channel)
        if kind == h2.Type.DATA:
            body += payload
        elif kind == h2.Type.HEADERS:
            metadata |= cast(dict[str, str], dict(decoder.decode(payload)))
        elif kind in (h2.Type.RST_STREAM, h2.Type.GOAWAY):
            raise Unavailable("the node ended the call")
    if (code := _CODES[metadata["grpc-status"]]) is grpc.StatusCode.OK:
        return body[5:]
    details = b64decode(metadata.get(DETAILS_KEY, "") + "==")
    raise error_of(code, unquote(metadata.get("grpc-message", "")), [(DETAILS_KEY, details)])


async def stay_connected(channel: Channel) -> None:
    """Answers the pings of a gRPC connection until it ends."""
    try:
        while True:
            await _read_frame(channel)
    except OSError, EOFError:
        channel.close()


async def call_vault(channel: Channel, path: str, token: str, **fields: str) -> Any:
    """Returns the JSON of a response with status 200. Raises QkmsError, OSError, EOFError."""
    reader = channel.reader
    body = json.dumps(fields)
    head = f"POST /v1/{path} HTTP/1.1\r\nHost: qkms\r\nX-Vault-Token: {token}\r\nContent-Length: {len(body)}"
    channel.write(f"{head}\r\n\r\n{body}".encode())
    words = (await reader.readuntil(b"\r\n\r\n")).split()
    content = await reader.readexactly(int(words[words.index(b"Content-Length:") + 1]))
    if words[1] != b"200":
        raise QkmsError(f"status {words[1].decode()}")
    return json.loads(content)


async def _read_frame(channel: Channel) -> tuple[int, bytes]:
    reader = channel.reader
    size, kind, flags, _ = h2.header(await reader.readexactly(h2.HEADER_BYTES), 0)
    payload = await reader.readexactly(size)
    if kind in (h2.Type.PING, h2.Type.SETTINGS) and not flags & h2.Flag.ACK:
        channel.write(h2.frame(kind, h2.Flag.ACK, 0, payload if kind == h2.Type.PING else b""))
    return kind, payload
