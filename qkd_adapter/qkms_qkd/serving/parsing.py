"""Parses the JSON bodies and query parameters of HTTP messages, to a KME and between KMEs. Pure."""

import json
from collections.abc import Mapping

import msgspec

from qkms_qkd.serving.supply import RefusedError


class MalformedBody(Exception):
    """The body does not have the expected format. The message continues a sentence that begins "the request"."""

    code = "BODY_UNREADABLE"


def decode_body[Struct: msgspec.Struct](body: bytes, struct: type[Struct]) -> Struct:
    """Decodes a JSON body. Raises MalformedBody."""
    try:
        return msgspec.json.decode(body, type=struct)
    except msgspec.ValidationError as error:
        raise MalformedBody(f"does not fit the data format: {error}") from None
    except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
        raise MalformedBody("body is not JSON") from None


def refuse_repeated_fields(body: bytes) -> None:
    """Raises MalformedBody if an object of a JSON body has a name twice: decoders would drop one value."""

    def check(pairs: list[tuple[str, object]]) -> None:
        if len(dict(pairs)) < len(pairs):
            raise MalformedBody("has a field twice in one object")

    try:
        json.loads(body, object_pairs_hook=check, parse_int=str)
    except ValueError, RecursionError:
        raise MalformedBody("body is not JSON") from None


def read_integer(query: Mapping[str, str], name: str) -> int | None:
    """A parameter of up to 9 decimal digits; None when absent. Raises RefusedError."""
    text = query.get(name)
    if text is None:
        return None
    if not (text.isascii() and text.isdigit() and len(text) <= 9):
        raise RefusedError(f"{name} shall be an integer")
    return int(text)
