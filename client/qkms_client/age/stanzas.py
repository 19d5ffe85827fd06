"""Stanzas of the age format: a line of arguments, and a body in base64. Headers and plugins use them. No IO."""

import base64
import binascii
import re
from collections.abc import Callable
from dataclasses import dataclass

from qkms_client.errors import FileRejected

COLUMNS = 64
MAX_LINE = 4_096
MAX_LINES = 4_096
_START = b"-> "
_ARGUMENTS = re.compile(rb"[!-~]+(?: [!-~]+)*")


@dataclass(frozen=True, repr=False)
class Stanza:
    """`args`: the type and its arguments, without spaces. `body` may be secret."""

    args: tuple[str, ...]
    body: bytes = b""

    def encoded(self) -> bytes:
        """The stanza as lines. The last line of the body is always shorter than the others, and may be empty."""
        text = encode_base64(self.body)
        lines = [text[start : start + COLUMNS] for start in range(0, len(text) + 1, COLUMNS)]
        return b"\n".join((_START + " ".join(self.args).encode(), *lines, b""))


def read_stanza(first: bytes, line: Callable[[], bytes]) -> Stanza:
    """Reads the stanza that begins with the line `first`; `line` returns the next one. Raises FileRejected."""
    if not first.startswith(_START):
        raise FileRejected("the age header is damaged: a stanza has no arguments")
    if not _ARGUMENTS.fullmatch(first, len(_START)):
        raise FileRejected("the age header is damaged: arguments that are empty or not printable ASCII")
    args = tuple(first[len(_START) :].decode("ascii").split(" "))
    text = bytearray()
    for _ in range(MAX_LINES):
        part = line()
        text += part
        if len(part) < COLUMNS:
            return Stanza(args, decode_base64(bytes(text)))
        if len(part) > COLUMNS:
            break
    raise FileRejected("the age header is damaged: a body with lines that are too long, or too many")


def encode_base64(data: bytes) -> bytes:
    """Base64 without padding."""
    return base64.b64encode(data).rstrip(b"=")


def decode_base64(text: bytes) -> bytes:
    """The inverse of `encode_base64`; accepts only the one canonical encoding. Raises FileRejected."""
    try:
        data = base64.b64decode(text + b"=" * (-len(text) % 4), validate=True)
    except binascii.Error:
        data = b""
    if encode_base64(data) != text:
        raise FileRejected("the age header is damaged: invalid base64")
    return data
