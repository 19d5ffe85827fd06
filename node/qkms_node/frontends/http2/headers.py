"""Decodes the headers of requests (RFC 7541) and checks them (RFC 9113, section 8).

Clients of gRPC repeat the same header block for each call of a method. A block is decoded once, as long as the
dynamic table stays the same.
"""

import re
from dataclasses import dataclass

from hpack import Decoder
from hpack.exceptions import HPACKError
from hpack.table import HeaderTable

from qkms.endpoints import LEFT_SITE
from qkms_node.frontends.http2.frames import Code, ConnectionFault

MAX_BLOCK = 16_384
MAX_LIST = 32_768
MAX_TRACEPARENT = 64
MAX_SITE = 64
MAX_PATH = 256
CACHED = 256
CACHED_BYTES = 512

_PSEUDO = frozenset({b":method", b":scheme", b":path", b":authority"})
_OF_CONNECTIONS = frozenset({b"connection", b"proxy-connection", b"keep-alive", b"transfer-encoding", b"upgrade"})
_UPPER = re.compile(rb"[A-Z]")
_TIMEOUT = re.compile(rb"([0-9]{1,8})([HMSmun])")
_SECONDS = {b"H": 3600.0, b"M": 60.0, b"S": 1.0, b"m": 1e-3, b"u": 1e-6, b"n": 1e-9}


@dataclass(frozen=True)
class Head:
    """The headers of a request. `fault`: why the request is malformed; empty if it is not.

    `timeout_s`: the caller's deadline, None without one.
    """

    path: str = ""
    is_grpc: bool = False
    timeout_s: float | None = None
    length: int | None = None
    traceparent: str = ""
    fault: str = ""
    left_site: str = ""


class _Table(HeaderTable):
    changes = 0

    def add(self, name: bytes, value: bytes) -> None:
        """Adds an entry and counts the change, because the same header block may decode differently afterwards."""
        self.changes += 1
        super().add(name, value)


class Headers:
    """The state of one connection's header compression."""

    def __init__(self) -> None:
        self._decoder = Decoder(MAX_LIST)
        self._table = self._decoder.header_table = _Table()
        self._known: dict[bytes, Head] = {}

    def read(self, block: bytes) -> Head:
        """The headers in a block. Raises ConnectionFault if it cannot be decoded."""
        known = self._known.get(block)
        if known is not None:
            return known
        before = self._table.changes, self._table.maxsize
        try:
            found = [(bytes(name), bytes(value)) for name, value in self._decoder.decode(block, raw=True)]
        except HPACKError as error:
            raise ConnectionFault(Code.COMPRESSION_ERROR, f"headers cannot be decoded: {error}") from None
        head = parse_head(found)
        if (self._table.changes, self._table.maxsize) != before:
            self._known.clear()
        elif len(self._known) < CACHED and len(block) <= CACHED_BYTES:
            self._known[block] = head
        return head

    def read_trailers(self, block: bytes) -> str:
        """Decodes trailers, which gRPC requests do not use; returns why they are malformed, or nothing."""
        try:
            found = self._decoder.decode(block, raw=True)
        except HPACKError as error:
            raise ConnectionFault(Code.COMPRESSION_ERROR, f"trailers cannot be decoded: {error}") from None
        self._known.clear()
        return next((f"{name!r} among the trailers" for name, _ in found if bytes(name).startswith(b":")), "")


def parse_head(found: list[tuple[bytes, bytes]]) -> Head:
    """Checks the headers of a request."""
    pseudo: dict[bytes, bytes] = {}
    plain: dict[bytes, bytes] = {}
    for name, value in found:
        if name[:1] == b":":
            if name not in _PSEUDO or name in pseudo or plain:
                return Head(fault=f"{name!r} is unknown, repeated, or behind other headers")
            pseudo[name] = value
        elif (
            not name or _UPPER.search(name) or name in _OF_CONNECTIONS or (name == b"te" and value != b"trailers")
        ):
            return Head(fault=f"the header {name!r} is not allowed")
        else:
            plain[name] = value
    missing = {b":method", b":scheme", b":path"} - pseudo.keys()
    if missing or not pseudo[b":path"]:
        return Head(fault="a pseudo-header is missing or empty")
    length = plain.get(b"content-length")
    if length is not None and not length.isdigit():
        return Head(fault="content-length is not a number")
    timeout = _TIMEOUT.fullmatch(plain.get(b"grpc-timeout", b""))
    return Head(
        path=pseudo[b":path"][:MAX_PATH].decode("latin-1"),
        is_grpc=pseudo[b":method"] == b"POST" and plain.get(b"content-type", b"").startswith(b"application/grpc"),
        timeout_s=int(timeout[1]) * _SECONDS[timeout[2]] if timeout else None,
        length=int(length) if length is not None else None,
        traceparent=plain.get(b"traceparent", b"")[:MAX_TRACEPARENT].decode("latin-1"),
        left_site=plain.get(LEFT_SITE.encode(), b"")[:MAX_SITE].decode("latin-1"),
    )


def check_hpack() -> None:
    """Raises ImportError unless hpack adds to its table through `_Table`, which is not among its promises.

    Otherwise, the cache would give a call the headers of an earlier one.
    """
    headers = Headers()
    headers.read(b"\x40\x01a\x01b")  # a literal that enters the table
    if headers._table.changes != 1:
        raise ImportError("this release of hpack does not work with qkms; install hpack 4.2")


check_hpack()
