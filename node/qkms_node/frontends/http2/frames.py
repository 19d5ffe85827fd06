"""Frames and error codes of HTTP/2 (RFC 9113, sections 4, 6 and 7). No IO."""

import struct
from enum import IntEnum

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
HEADER_BYTES = 9
MAX_FRAME = 16_384
MAX_WINDOW = 2**31 - 1
DEFAULT_WINDOW = 65_535

_HEADER = struct.Struct(">BHBBL")
_U32 = struct.Struct(">L")
_SETTING = struct.Struct(">HL")


class Type(IntEnum):
    """Frame types; others are ignored."""

    DATA = 0
    HEADERS = 1
    PRIORITY = 2
    RST_STREAM = 3
    SETTINGS = 4
    PUSH_PROMISE = 5
    PING = 6
    GOAWAY = 7
    WINDOW_UPDATE = 8
    CONTINUATION = 9


class Flag(IntEnum):
    """Flags; ACK and END_STREAM have the same value on different types.

    Not an IntFlag, whose operators take ten times as long.
    """

    ACK = 0x1
    END_STREAM = 0x1
    END_HEADERS = 0x4
    PADDED = 0x8
    PRIORITY = 0x20


class Setting(IntEnum):
    """Settings that matter here."""

    HEADER_TABLE_SIZE = 1
    ENABLE_PUSH = 2
    MAX_CONCURRENT_STREAMS = 3
    INITIAL_WINDOW_SIZE = 4
    MAX_FRAME_SIZE = 5
    MAX_HEADER_LIST_SIZE = 6


class Code(IntEnum):
    """Error codes."""

    NO_ERROR = 0
    PROTOCOL_ERROR = 1
    INTERNAL_ERROR = 2
    FLOW_CONTROL_ERROR = 3
    STREAM_CLOSED = 5
    FRAME_SIZE_ERROR = 6
    REFUSED_STREAM = 7
    CANCEL = 8
    COMPRESSION_ERROR = 9
    ENHANCE_YOUR_CALM = 11


class ConnectionFault(Exception):
    """The peer has broken the protocol so that the connection must end."""

    def __init__(self, code: Code, why: str) -> None:
        super().__init__(why)
        self.code = code


class StreamFault(Exception):
    """The peer has broken the protocol on one stream, which is reset."""

    def __init__(self, stream: int, code: Code, why: str) -> None:
        super().__init__(why)
        self.stream = stream
        self.code = code


def header(data: bytes, at: int) -> tuple[int, int, int, int]:
    """Length, type, flags and stream of the frame at this offset."""
    high, low, kind, flags, stream = _HEADER.unpack_from(data, at)
    return high << 16 | low, kind, flags, stream & 0x7FFF_FFFF


def frame(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
    """A frame."""
    size = len(payload)
    return _HEADER.pack(size >> 16, size & 0xFFFF, kind, flags, stream) + payload


def settings(values: dict[Setting, int]) -> bytes:
    """A SETTINGS frame."""
    return frame(Type.SETTINGS, 0, 0, b"".join(_SETTING.pack(name, value) for name, value in values.items()))


def read_settings(payload: bytes) -> list[tuple[int, int]]:
    """The settings in a frame, in order. Raises ConnectionFault."""
    if len(payload) % _SETTING.size:
        raise ConnectionFault(Code.FRAME_SIZE_ERROR, "invalid SETTINGS frame size")
    return [(name, value) for name, value in _SETTING.iter_unpack(payload)]


def window_update(stream: int, more: int) -> bytes:
    """A WINDOW_UPDATE frame."""
    return frame(Type.WINDOW_UPDATE, 0, stream, _U32.pack(more))


def reset(stream: int, code: Code) -> bytes:
    """A RST_STREAM frame."""
    return frame(Type.RST_STREAM, 0, stream, _U32.pack(code))


def goaway(last: int, code: Code, why: str = "") -> bytes:
    """A GOAWAY frame."""
    return frame(Type.GOAWAY, 0, 0, _U32.pack(last) + _U32.pack(code) + why.encode())


def number(payload: bytes) -> int:
    """The number (31 bits) at the beginning of a payload."""
    (value,) = _U32.unpack_from(payload)
    return int(value) & 0x7FFF_FFFF


def unpadded(payload: bytes, flags: int) -> bytes:
    """The content of a DATA or HEADERS frame. Raises ConnectionFault."""
    if not flags & Flag.PADDED:
        return payload
    if not payload or payload[0] >= len(payload):
        raise ConnectionFault(Code.PROTOCOL_ERROR, "more padding than payload")
    return payload[1 : len(payload) - payload[0]]
