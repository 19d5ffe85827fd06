"""An HTTP/2 connection without a socket, whose server echoes each call."""

import asyncio
import struct

from qkms_node.api.limiter import Budget
from qkms_node.frontends.http2 import frames as f
from qkms_node.frontends.http2.connection import Connection
from qkms_node.frontends.http2.streams import Stream


class Echo:
    """Answers each call with its message, unless it `holds` them."""

    def __init__(self) -> None:
        self.holds = False
        self.budget = Budget(1 << 30, 1 << 30, "bytes")
        self.held: list[tuple[Connection, Stream, bytes]] = []

    def take_bytes(self, connection, stream, size):
        self.budget.take(connection.caller.principal, size)

    def refuse(self, connection, stream, error):
        connection.fail(stream, error)

    def abandon(self, stream):
        pass

    def take_turn(self, connection: Connection) -> bool:
        return True

    def unserved(self, path: str) -> str:
        return ""

    def begin(self, connection: Connection, stream: Stream, body: bytes) -> None:
        if self.holds:
            self.held.append((connection, stream, body))
        else:
            connection.respond(stream, body)
            connection.flush()


class Wire(asyncio.Transport):
    """Keeps what a connection writes."""

    def __init__(self) -> None:
        super().__init__()
        self.written = b""
        self.closed = False

    def write(self, data: bytes) -> None:
        self.written += data

    def close(self) -> None:
        self.closed = True

    def is_closing(self) -> bool:
        return self.closed

    def frames(self) -> list[tuple[int, int, int, bytes]]:
        """Type, flags, stream and payload of the frames written since the last call."""
        data = self.written
        self.written = b""
        found = []
        at = 0
        while at < len(data):
            size, kind, flags, stream = f.header(data, at)
            found.append((kind, flags, stream, data[at + 9 : at + 9 + size]))
            at += 9 + size
        return found


def literal(name: bytes, value: bytes) -> bytes:
    return b"\x00" + bytes((len(name),)) + name + bytes((len(value),)) + value


HEADERS = b"".join(
    literal(*pair)
    for pair in (
        (b":method", b"POST"),
        (b":scheme", b"https"),
        (b":path", b"/a/B"),
        (b"content-type", b"application/grpc"),
    )
)


def request(stream: int, body: bytes) -> bytes:
    message = struct.pack(">BL", 0, len(body)) + body
    parts = [message[at : at + f.MAX_FRAME] for at in range(0, len(message), f.MAX_FRAME)]
    data = [f.frame(0, int(part is parts[-1]), stream, part) for part in parts]
    return f.frame(1, f.Flag.END_HEADERS, stream, HEADERS) + b"".join(data)


def begun(settings: dict[f.Setting, int] | None = None) -> tuple[Connection, Wire, Echo]:
    echo = Echo()
    wire = Wire()
    connection = Connection(echo)
    connection.connection_made(wire)
    connection.data_received(f.PREFACE + f.settings(settings or {}))
    wire.frames()
    return connection, wire, echo


def content(frames: list[tuple[int, int, int, bytes]], stream: int) -> bytes:
    return b"".join(payload for kind, _, number, payload in frames if (kind, number) == (0, stream))
