"""The ASCII armor of age: strict PEM (RFC 7468), streamed. Lines may end in CRLF; white space may surround it."""

import base64
import binascii
import io
import re
from collections.abc import Iterator
from typing import Any, BinaryIO

from qkms_client.errors import FileRejected

BEGIN = b"-----BEGIN AGE ENCRYPTED FILE-----"
END = b"-----END AGE ENCRYPTED FILE-----"
MAX_WHITE_SPACE = 1_024
"""Bytes of white space before the armor, and after it."""

_COLUMNS = 64
_LINE_BYTES = 48
_READ_BYTES = 64 * 1024
_FULL_LINES = re.compile(rb"(?:[A-Za-z0-9+/]{64}\r?\n)*")
_ENDING = re.compile(rb"(?:([A-Za-z0-9+/=]{4,64})\r?\n)?%b\r?(?:\n\s{0,%d})?" % (END, MAX_WHITE_SPACE))
_MAX_ENDING = _COLUMNS + len(END) + 4 + MAX_WHITE_SPACE


class ArmorReader(io.RawIOBase):
    """The decoded content of `source`, whose BEGIN line has been read. Reading raises FileRejected."""

    def __init__(self, source: BinaryIO) -> None:
        self._blocks = _decode_blocks(source)
        self._unread = memoryview(b"")

    def readable(self) -> bool:
        """See RawIOBase."""
        return True

    def readinto(self, buffer: Any) -> int:
        """See RawIOBase."""
        if not self._unread:
            self._unread = memoryview(next(filter(None, self._blocks), b""))
        size = min(len(buffer), len(self._unread))
        buffer[:size], self._unread = self._unread[:size], self._unread[size:]
        return size


class ArmorWriter:
    """Writes the armor of what it is given. `finish` completes it."""

    def __init__(self, target: BinaryIO) -> None:
        self._target = target
        self._rest = b""
        target.write(BEGIN + b"\n")

    def write(self, data: bytes) -> None:
        """Writes the complete lines, and keeps the rest."""
        data = self._rest + data
        whole = len(data) - len(data) % _LINE_BYTES
        self._target.write(_encode_lines(data[:whole]))
        self._rest = data[whole:]

    def finish(self) -> None:
        """Writes the last line and the END line."""
        self._target.write(_encode_lines(self._rest) + END + b"\n")


def _encode_lines(data: bytes) -> bytes:
    text = base64.b64encode(data)
    return b"\n".join([*(text[start : start + _COLUMNS] for start in range(0, len(text), _COLUMNS)), b""])


def _decode_blocks(source: BinaryIO) -> Iterator[bytes]:
    """Decodes many lines at a time. Whatever follows the full lines must be the ending."""
    text = b""
    lines = 0
    while len(text) <= _MAX_ENDING and (part := source.read(_READ_BYTES)):
        text += part
        full = _FULL_LINES.match(text)
        assert full is not None
        block = binascii.a2b_base64(full[0])
        text = text[full.end() :]
        lines += len(block) // _LINE_BYTES
        yield block
    ending = _ENDING.fullmatch(text)
    if ending is None or (last := _decode_canonical(ending[1] or b"")) is None:
        raise FileRejected(
            f"the armor is truncated or damaged, {lines + 1} lines after BEGIN: it must be base64 in lines of "
            f"{_COLUMNS} characters, then {END.decode()}, then only white space"
        )
    yield last


def _decode_canonical(text: bytes) -> bytes | None:
    try:
        data = base64.b64decode(text)
    except binascii.Error:
        return None
    return data if base64.b64encode(data) == text else None
