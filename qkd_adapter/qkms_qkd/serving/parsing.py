"""Parses the JSON bodies and query parameters of HTTP messages, to a KME and between KMEs. Pure."""

from collections.abc import Mapping
from typing import TypeVar

import msgspec

from qkms_qkd.serving.messages import Request
from qkms_qkd.serving.supply import RefusedError

_MAX_QUOTED_CHARACTERS = 64
_Struct = TypeVar("_Struct", bound=msgspec.Struct)


class MalformedBody(Exception):
    """The body does not have the expected format. The message continues a sentence that begins "the request"."""

    code = "BODY_UNREADABLE"


def decode_body(body: bytes, struct: type[_Struct]) -> _Struct:
    """Decodes a JSON body. Raises MalformedBody."""
    try:
        return msgspec.json.decode(body, type=struct)
    except msgspec.ValidationError as error:
        raise MalformedBody(f"does not fit the data format: {error}") from None
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
        raise MalformedBody("body is not JSON") from None


def read_query(request: Request, *names: str, hint: str = "") -> dict[str, str]:
    """Returns the query. Raises RefusedError unless it has only these parameters, each at most once."""
    query: dict[str, str] = {}
    for name, value in request.query:
        if name not in names:
            raise RefusedError(f"query parameter {name[:_MAX_QUOTED_CHARACTERS]} is not defined here{hint}")
        if name in query:
            raise RefusedError(f"query parameter {name} is given twice")
        query[name] = value
    return query


def read_integer(query: Mapping[str, str], name: str) -> int | None:
    """A parameter of up to 9 decimal digits; None when absent. Raises RefusedError."""
    text = query.get(name)
    if text is None:
        return None
    if not (text.isascii() and text.isdigit() and len(text) <= 9):
        raise RefusedError(f"{name} shall be an integer")
    return int(text)
