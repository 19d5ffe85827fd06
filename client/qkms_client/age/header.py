"""The header of an age file (https://age-encryption.org/v1): a stanza for each recipient, and a MAC over them.

MAC key = HKDF-SHA-256(ikm = file key, salt = "", info = "header")
"""

import hmac
import io
from collections.abc import Iterable
from typing import BinaryIO

from qkms.crypto.hkdf import expand, extract
from qkms.fs.text import keep_ascii
from qkms_client.age import armor
from qkms_client.age.stanzas import MAX_LINE, MAX_LINES, Stanza, decode_base64, encode_base64, read_stanza
from qkms_client.errors import FileRejected
from qkms_client.types.frozen import frozen

FILE_KEY_BYTES = 16
MAX_HEADER_BYTES = 16 * 1024 * 1024
START_BYTES = 4_096
"""How much of a file `looks_sealed` needs."""
_MAC_BYTES = 32
_FORMAT = b"age-encryption.org/"
_INTRO = _FORMAT + b"v1\n"
_END = b"---"


@frozen
class Header:
    """A header as it was read. `armored`: whether the file was in ASCII armor."""

    stanzas: tuple[Stanza, ...]
    mac: bytes
    armored: bool

    def verify(self, file_key: bytes) -> None:
        """Raises FileRejected unless the MAC is right. Stanzas have one encoding, so this covers what was read."""
        expected = _compute_mac(file_key, _encode_stanzas(self.stanzas))
        if len(file_key) != FILE_KEY_BYTES or not hmac.compare_digest(self.mac, expected):
            raise FileRejected("the header of the file was altered")


def encode_header(stanzas: Iterable[Stanza], file_key: bytes) -> bytes:
    """The header with its MAC."""
    covered = _encode_stanzas(stanzas)
    return b"%b %b\n" % (covered, encode_base64(_compute_mac(file_key, covered)))


def looks_sealed(start: bytes) -> bool:
    """Whether a file that begins like this is an age file, or was one before an editor converted it."""
    text = keep_ascii(start[:START_BYTES]).lstrip()
    return text.startswith((_FORMAT, armor.BEGIN))


def has_enough_start(start: bytes) -> bool:
    """Whether more bytes cannot change the result of `looks_sealed`."""
    return len(start) >= START_BYTES or len(keep_ascii(start).lstrip()) >= len(armor.BEGIN)


def read_header(source: BinaryIO) -> tuple[Header, BinaryIO]:
    """Returns the header of a binary or armored file, and the stream of its payload. Raises FileRejected."""
    first = source.readline(MAX_LINE)
    skipped = 0
    while first.isspace() and (skipped := skipped + len(first)) <= armor.MAX_WHITE_SPACE:
        first = source.readline(MAX_LINE)
    armored = first in (armor.BEGIN + b"\n", armor.BEGIN + b"\r\n")
    if armored:
        source = io.BufferedReader(armor.ArmorReader(source))
        first = source.readline(MAX_LINE)
        skipped = 0
    if first != _INTRO or skipped:
        raise FileRejected(_explain_first_line(first))
    size = 0

    def read_line() -> bytes:
        nonlocal size
        line = source.readline(MAX_LINE)
        if not line.endswith(b"\n"):
            raise FileRejected("the file is truncated, or its age header is damaged")
        if (size := size + len(line)) > MAX_HEADER_BYTES:
            raise FileRejected(f"the age header is damaged: it has more than {MAX_HEADER_BYTES} bytes")
        return line[:-1]

    stanzas: list[Stanza] = []
    while not (line := read_line()).startswith(_END + b" "):
        if len(stanzas) == MAX_LINES:
            raise FileRejected("the age header is damaged: too many stanzas")
        stanzas.append(read_stanza(line, read_line))
    mac = decode_base64(line[len(_END) + 1 :])
    if len(mac) != _MAC_BYTES:
        raise FileRejected("the age header is damaged: its MAC has the wrong length")
    return Header(tuple(stanzas), mac, armored), source


def _explain_first_line(line: bytes) -> str:
    text = keep_ascii(line).strip()
    if not looks_sealed(line):
        return "this is not an age file"
    if text.startswith(armor.BEGIN):
        if keep_ascii(line) != line:
            return "the armor has a byte order mark or is in UTF-16; save it as plain ASCII"
        return (
            f"the armor is damaged: its first line must be exactly {armor.BEGIN.decode()}, and end in LF or CRLF"
        )
    if text == _INTRO.strip():
        return "the file is truncated, or was converted as text, as by > in PowerShell; only armor survives that"
    return "the file is truncated, or has a version of the age format other than v1"


def _encode_stanzas(stanzas: Iterable[Stanza]) -> bytes:
    return b"".join((_INTRO, *(stanza.encoded() for stanza in stanzas), _END))


def _compute_mac(file_key: bytes, covered: bytes) -> bytes:
    return hmac.digest(expand(extract(b"", file_key), b"header", 32), covered, "sha256")
