"""The client's side of HTTP/2, as far as load needs it: prepared calls, sent with little work of its own."""

import asyncio
import ssl
from collections.abc import Callable
from typing import Any, cast

import hpack

from qkms.fs.pem import as_file
from qkms_client import Profile
from qkms_node.frontends.http2 import frames as h2
from qkms_node.frontends.http2.sending import message

WIDEN_AFTER = 1 << 20
"""Received bytes after which the server may send more."""


class Link(asyncio.Protocol):
    """A connection. Calls `ended` with the success of each call, and `lost` when it is closed."""

    def __init__(self, ended: Callable[[Link, bool], None], lost: Callable[[], None]) -> None:
        self._ended = ended
        self._lost = lost
        self.body_bytes = 0
        """Received since the last `call`."""
        self._buffer = b""
        self._next = 1
        self._received = 0
        self._transport: asyncio.Transport

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        widened = h2.window_update(0, h2.MAX_WINDOW // 2)  # with room, as later updates count frame headers too
        settings = h2.settings({h2.Setting.INITIAL_WINDOW_SIZE: h2.MAX_WINDOW})  # for responses of any size
        self._transport.write(h2.PREFACE + settings + widened)

    def connection_lost(self, exc: Exception | None) -> None:
        self._lost()

    def call(self, head: bytes, body: bytes) -> None:
        """Makes a call with headers from `headers`."""
        frames = h2.frame(h2.Type.HEADERS, h2.Flag.END_HEADERS, self._next, head)
        data = message(body)
        while len(data) > h2.MAX_FRAME:
            frames += h2.frame(h2.Type.DATA, 0, self._next, data[: h2.MAX_FRAME])
            data = data[h2.MAX_FRAME :]
        self._transport.write(frames + h2.frame(h2.Type.DATA, h2.Flag.END_STREAM, self._next, data))
        self.body_bytes = 0
        self._next += 2

    def data_received(self, data: bytes) -> None:
        self._received += len(data)
        if self._received > WIDEN_AFTER:
            self._transport.write(h2.window_update(0, self._received))
            self._received = 0
        data = self._buffer + data
        at = 0
        ended: list[bool] = []
        while len(data) - at >= h2.HEADER_BYTES:
            size, kind, flags, _ = h2.header(data, at)
            end = at + h2.HEADER_BYTES + size
            if end > len(data):
                break
            payload = data[at + h2.HEADER_BYTES : end]
            at = end
            if kind in (h2.Type.PING, h2.Type.SETTINGS) and not flags & h2.Flag.ACK:
                self._transport.write(h2.frame(kind, h2.Flag.ACK, 0, payload if kind == h2.Type.PING else b""))
            elif kind == h2.Type.DATA:
                self.body_bytes += size
            elif kind == h2.Type.HEADERS and flags & h2.Flag.END_STREAM:
                ended.append(_succeeded(payload))
        self._buffer = data[at:]
        for success in ended:
            self._ended(self, success)


def headers(method: str) -> bytes:
    """Encodes the headers of calls to `method`, such as "CryptoService/Encrypt", without the dynamic table.

    So they are the same for every call.
    """
    fields: Any = [
        hpack.NeverIndexedHeaderTuple(name, value)
        for name, value in (
            (b":method", b"POST"),
            (b":scheme", b"https"),
            (b":path", f"/qkms.v1.{method}".encode()),
            (b"content-type", b"application/grpc"),
            (b"te", b"trailers"),
        )
    ]
    return bytes(hpack.Encoder().encode(fields))


def tls_of(profile: Profile) -> ssl.SSLContext:
    """TLS as this profile's client."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    with as_file(profile.ca) as ca, as_file(profile.certificate) as own, as_file(profile.private_key) as key:
        context.load_verify_locations(ca)
        context.load_cert_chain(own, key)
    context.set_alpn_protocols(["h2"])
    return context


def _succeeded(trailers: bytes) -> bool:
    return trailers.endswith(_DONE) or dict(hpack.Decoder().decode(trailers, raw=True)).get(b"grpc-status") == b"0"


_DONE = b"\x0bgrpc-status\x010"
