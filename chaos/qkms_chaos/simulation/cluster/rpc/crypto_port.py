"""Replaces the socket and TLS of a node's crypto port. Calls reach its real HTTP/2 server as frames.

Each call has a connection of its own, which is cut if the call is cancelled. A client is identified only at its
first call, as on a connection that stays open.
"""

import asyncio
import base64
from types import SimpleNamespace
from typing import Any
from urllib.parse import unquote

import grpc
from hpack import Decoder, Encoder

from qkms_chaos.simulation.cluster.rpc.call import RESET, Aborted, ServerCall, Status
from qkms_node.api.caller import Caller
from qkms_node.api.errors import DETAILS_KEY
from qkms_node.frontends.grpc.callers import split_chain
from qkms_node.frontends.http2 import frames
from qkms_node.frontends.http2.frames import Flag, Type
from qkms_node.frontends.http2.sending import message
from qkms_node.frontends.listener import Listener

_STREAM = 1
_PREFIX_BYTES = 5
_WINDOW = 1 << 30
_CODES = {str(code.value[0]): code for code in grpc.StatusCode}
_UNTRUSTED = Status(grpc.StatusCode.UNAVAILABLE, "failed to connect to all addresses: the handshake failed")


class CryptoPort:
    """Stands in a simulated server where grpcio's handlers would, and serves every method through a listener."""

    def __init__(self, listener: Listener) -> None:
        self._listener = listener
        self._callers: dict[tuple[str, bytes], Caller] = {}

    def service(self, call: ServerCall) -> CryptoPort:
        """Returns the handler of a call."""
        call.is_at_crypto_port = True
        return self

    async def stream_unary(self, _: None, call: ServerCall) -> bytes:
        """Returns the response. Raises Aborted for any other status."""
        wire = _Wire(self._identify(call))
        connection = self._listener._protocol()
        connection.connection_made(wire)
        try:
            connection.data_received(_encode_head(call))
            connection.data_received(_encode_body(await call.read()))
            await wire.ended.wait()
        finally:
            connection.connection_lost(None)
        if wire.status.code is not grpc.StatusCode.OK:
            raise Aborted(wire.status)
        return wire.body[_PREFIX_BYTES:]

    def _identify(self, call: ServerCall) -> Caller:
        [pem] = call.auth_context()["x509_pem_cert"]
        if (call.client, pem) not in self._callers:
            assert self._listener._contexts is not None
            context = self._listener._contexts.get_current()
            if (chain := context.verify(split_chain(pem))) is None:
                raise Aborted(_UNTRUSTED)
            session: Any = SimpleNamespace(peer=chain, context=context, group="", psk_identity="")
            session.unverified_certificates = split_chain(pem)[1:]
            self._callers[call.client, pem], _ = self._listener._identify(session)
        return self._callers[call.client, pem]


class _Wire(asyncio.Transport):
    """Reads the response from what the server writes."""

    def __init__(self, caller: Caller) -> None:
        super().__init__({"caller": caller})
        self.body = b""
        self.status = RESET
        self.ended = asyncio.Event()

    def write(self, data: Any) -> None:
        while data:
            size, kind, flags, _ = frames.header(data, 0)
            payload = data[frames.HEADER_BYTES : frames.HEADER_BYTES + size]
            data = data[frames.HEADER_BYTES + size :]
            assert kind not in (Type.RST_STREAM, Type.GOAWAY), "the server has rejected well-formed frames"
            if kind == Type.DATA:
                self.body += payload
            elif kind == Type.HEADERS and flags & Flag.END_STREAM:
                self.status = _decode_status(payload)
                self.ended.set()


def _encode_head(call: ServerCall) -> bytes:
    headers = {":method": "POST", ":scheme": "https", ":path": call.method, "content-type": "application/grpc"}
    if call.timeout_s is not None:
        headers["grpc-timeout"] = f"{max(0, round(call.timeout_s * 1000))}m"
    block = Encoder().encode([*headers.items(), *call.metadata], huffman=False)
    windows = frames.settings({frames.Setting.INITIAL_WINDOW_SIZE: _WINDOW}) + frames.window_update(0, _WINDOW)
    return frames.PREFACE + windows + frames.frame(Type.HEADERS, Flag.END_HEADERS, _STREAM, block)


def _encode_body(request: bytes) -> bytes:
    body = message(request)
    *parts, last = (body[at : at + frames.MAX_FRAME] for at in range(0, len(body), frames.MAX_FRAME))
    begun = b"".join(frames.frame(Type.DATA, 0, _STREAM, part) for part in parts)
    return begun + frames.frame(Type.DATA, Flag.END_STREAM, _STREAM, last)


def _decode_status(block: bytes) -> Status:
    trailers = {bytes(name).decode(): bytes(value).decode() for name, value in Decoder().decode(block, raw=True)}
    details = ((DETAILS_KEY, base64.b64decode(trailers[DETAILS_KEY] + "==")),) if DETAILS_KEY in trailers else ()
    return Status(_CODES[trailers["grpc-status"]], unquote(trailers.get("grpc-message", "")), details)
