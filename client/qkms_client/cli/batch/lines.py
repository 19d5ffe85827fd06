"""Reads and writes the JSON lines of `qkms encrypt --batch` and `decrypt --batch`, one item per line.

Unknown fields are refused, because a mistyped `context` would encrypt without one.
Binary data is base64; `text` instead of `plaintext`, and `aad_text` instead of `aad`, take a string as it is.
An invalid line gets an error line in the output and a blank one a blank line, so that line n of the output
belongs to line n of the input.
"""

import base64
import binascii
import codecs
import json
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from functools import partial
from itertools import chain
from typing import Any, BinaryIO, cast

import click

from qkms.fs.bounded import MAX_INPUT_BYTES
from qkms.fs.text import detect_encoding
from qkms_client.errors import QkmsError

INPUT_INVALID = "INPUT_INVALID"
MAX_LINE_BYTES = 512 * 1024
"""Above the size of any valid item: 64 KiB of plaintext are 88 KiB of base64."""
_READ_BYTES = 256 * 1024
_MAX_VERSION = 2**32 - 1
_TEXT_FIELDS = {"plaintext": "text", "aad": "aad_text"}
"""For a field in base64, the one that can replace it with unencoded text."""


class LineInvalid(Exception):
    """The line is not a valid item. The message quotes nothing of it, because it may be secret."""


@dataclass(frozen=True)
class LineItem:
    """One item; `echo` holds the fields to repeat in the output line."""

    data: bytes = field(repr=False)
    context: Mapping[str, str]
    aad: bytes
    version: int | None
    echo: Mapping[str, Any]


@dataclass(frozen=True)
class LineFormat:
    """Fields of a line: the one with the `data`, others that are accepted, and those repeated in the output."""

    data: str
    others: frozenset[str]
    echoed: tuple[str, ...]


ENCRYPT = LineFormat(
    "plaintext", frozenset({"text", "id", "context", "aad", "aad_text"}), ("id", "context", "aad", "aad_text")
)
"""Context and aad are repeated, so that decrypt can read the output."""
DECRYPT = LineFormat("ciphertext", frozenset({"id", "context", "aad", "aad_text", "version", "grade"}), ("id",))


def read_lines(file: BinaryIO) -> Iterator[list[bytes | None]]:
    """Yields lists of lines in UTF-8, without their line ends; None for a line that is too long.

    A list has the lines available without waiting, so that a slow producer is served at once.
    Memory use is bounded by one line and one read. Raises click.UsageError for a line so long that the input
    must be the wrong file.
    """
    rest = b""
    skipped = 0
    count = 0
    for chunk in _read_utf8(file):
        *whole, rest = (rest + chunk).split(b"\n")
        lines: list[bytes | None] = [line if len(line) <= MAX_LINE_BYTES else None for line in whole]
        if lines and skipped:
            lines[0] = None
            skipped = 0
        if len(rest) > MAX_LINE_BYTES:
            skipped += len(rest)
            rest = b""
        if lines:
            count += len(lines)
            yield lines
        if skipped > MAX_INPUT_BYTES:
            raise click.UsageError(
                f"line {count + 1} has more than {MAX_INPUT_BYTES} bytes, so the input was read only up to that "
                "line; check that it is the right file, with one item in each line"
            )
    if rest or skipped:
        yield [None if skipped else rest]


def _read_utf8(file: BinaryIO) -> Iterator[bytes]:
    """Yields the content as it arrives, in UTF-8. Damaged text stays invalid, so that its line is refused."""
    chunks = iter(partial(getattr(file, "read1", file.read), _READ_BYTES), b"")
    start = b""
    while len(start) < 4 and (chunk := next(chunks, b"")):
        start += chunk
    encoding = detect_encoding(start)
    if encoding == "utf-8-sig":
        yield start.removeprefix(codecs.BOM_UTF8)
        yield from chunks
        return
    for text in codecs.iterdecode(chain([start], chunks), encoding, _DAMAGED):
        yield text.encode("utf-8", "surrogateescape")


def _mark_damage(error: UnicodeError) -> tuple[str, int]:
    """Replaces what cannot be decoded by the escape of the byte 0xff, which valid UTF-8 never has."""
    return "\udcff", cast(UnicodeDecodeError, error).end


_DAMAGED = "qkms.damaged"
codecs.register_error(_DAMAGED, _mark_damage)


def parse_line(line: bytes | None, form: LineFormat, context: Mapping[str, str], aad: bytes) -> LineItem:
    """Parses a line; `context` and `aad` are defaults for lines without their own. Raises LineInvalid."""
    if line is None:
        raise LineInvalid(f"the line is longer than {MAX_LINE_BYTES} bytes")
    members = _object(line)
    known = form.others | {form.data}
    if set(members) - known:
        raise LineInvalid(f"the line has an unknown field; the known ones are: {', '.join(sorted(known))}")
    data = _read_field(members, form.data)
    own_aad = _read_field(members, "aad")
    if data is None:
        raise LineInvalid(f"the line has no {form.data}")
    if not isinstance(members.get("id", ""), str | int):
        raise LineInvalid("id is neither a string nor an integer")
    return LineItem(
        data=data,
        context=_context(members["context"]) if "context" in members else context,
        aad=aad if own_aad is None else own_aad,
        version=_version(members.get("version")),
        echo={name: members[name] for name in form.echoed if name in members},
    )


def line_id(line: bytes | None) -> dict[str, Any]:
    """The id of an invalid line, if it has one, for its error line."""
    try:
        found = _object(line or b"").get("id")
    except LineInvalid:
        return {}
    return {"id": found} if isinstance(found, str | int) else {}


def format_failure(code: str, message: str, echo: Mapping[str, Any]) -> bytes:
    """The output line of an item that failed."""
    return format_line(
        {**{k: v for k, v in echo.items() if k == "id"}, "error": {"code": code, "message": message}}
    )


def format_error(error: QkmsError, echo: Mapping[str, Any]) -> bytes:
    """The output line of an item that a node refused."""
    return format_failure(error.reason, error.message, echo)


def format_line(members: Mapping[str, Any]) -> bytes:
    """Formats one line of output. In ASCII, because some readers also break lines at other characters."""
    return json.dumps(members).encode("ascii") + b"\n"


def _object(line: bytes) -> dict[str, Any]:
    try:
        members = json.loads(line, object_pairs_hook=_unique, parse_constant=_no_constant)
    except ValueError, RecursionError:
        # Not chained: the error's message may quote the line.
        raise LineInvalid("the line is not a JSON object with unique names") from None
    if not isinstance(members, dict):
        raise LineInvalid("the line is not a JSON object with unique names")
    return members


def _unique(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    members = dict(pairs)
    if len(members) != len(pairs):
        raise ValueError("duplicate name")
    return members


def _no_constant(name: str) -> float:
    raise ValueError(f"{name} is not JSON")


def _read_field(members: Mapping[str, Any], name: str) -> bytes | None:
    """Reads a binary field or its text form; None if the line has neither."""
    text_name = _TEXT_FIELDS.get(name)
    if text_name is None or text_name not in members:
        return _bytes(members, name) if name in members else None
    if name in members:
        raise LineInvalid(f"the line has both {name} and {text_name}; give one")
    return _text(members, text_name)


def _bytes(members: Mapping[str, Any], name: str) -> bytes:
    value = members[name]
    try:
        if isinstance(value, str):
            return base64.b64decode(value, validate=True)
    except binascii.Error, ValueError:
        pass
    advice = f"; give unencoded text in the field {_TEXT_FIELDS[name]}" if name in _TEXT_FIELDS else ""
    raise LineInvalid(f"{name} is not a base64 string{advice}")


def _text(members: Mapping[str, Any], name: str) -> bytes:
    try:
        if isinstance(members[name], str):
            return bytes(members[name], "utf-8")
    except UnicodeEncodeError:
        pass
    raise LineInvalid(f"{name} is not a string of valid Unicode")


def _context(value: object) -> Mapping[str, str]:
    if isinstance(value, dict) and all(isinstance(content, str) for content in value.values()):
        try:
            for text in (*value, *value.values()):
                text.encode("utf-8")
        except UnicodeEncodeError:
            raise LineInvalid("context is not valid Unicode: it has a lone surrogate") from None
        return value
    raise LineInvalid("context is not an object of strings")


def _version(value: object) -> int | None:
    if value is None or (type(value) is int and 1 <= value <= _MAX_VERSION):
        return value
    raise LineInvalid("version is not a valid version number")
