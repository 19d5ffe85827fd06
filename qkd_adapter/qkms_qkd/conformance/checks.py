"""Checks that the tables of cases make on responses. Each raises DeviationError with the actual result. Pure."""

import base64
import binascii
from typing import Any

import msgspec

from qkms_qkd.conformance.runner import DeviationError, RecommendationError
from qkms_qkd.http.responses import HttpResponse
from qkms_qkd.unreadable import UNREADABLE


def expect(holds: bool, otherwise: str) -> None:
    """Raises DeviationError with this text unless the condition holds."""
    if not holds:
        raise DeviationError(otherwise)


def status(response: HttpResponse, *allowed: int) -> None:
    """Checks that the status is one of these."""
    expect(
        response.status in allowed,
        f"returned HTTP {response.status} instead of {' or '.join(str(code) for code in allowed)}",
    )


def expect_error(response: HttpResponse, *recommended: int) -> None:
    """Checks that the response is an error. Raises RecommendationError if its status is not one of these."""
    codes = " or ".join(str(code) for code in recommended)
    expect(response.status >= 400, f"returned HTTP {response.status} instead of {codes}")
    if response.status not in recommended:
        raise RecommendationError(f"returned HTTP {response.status} where {codes} is recommended")


def json_object(response: HttpResponse, code: int = 200) -> dict[str, Any]:
    """The JSON object in a response with this status and type application/json."""
    status(response, code)
    kind = response.content_type.partition(";")[0].strip().lower()
    expect(kind == "application/json", f"responded with type {kind[:40]!r} instead of application/json")
    try:
        body = msgspec.json.decode(response.body)
    except UNREADABLE:
        raise DeviationError("the body is not JSON") from None
    expect(isinstance(body, dict), "the body is not a JSON object")
    return dict(body)


def member(body: dict[str, Any], name: str, kind: type) -> Any:
    """A field of this type."""
    expect(name in body, f"{name} is missing")
    value = body[name]
    right = isinstance(value, kind) and not (kind is int and isinstance(value, bool))
    expect(right, f"{name} is {type(value).__name__} instead of {kind.__name__}")
    return value


def from_hex(text: str, name: str) -> bytes:
    """Decodes hexadecimal digits."""
    digits = frozenset("0123456789abcdefABCDEF")
    expect(
        bool(text) and digits.issuperset(text) and len(text) % 2 == 0, f"{name} is not whole bytes in hexadecimal"
    )
    return bytes.fromhex(text)


def from_base64(text: str, name: str) -> bytes:
    """Decodes base64."""
    try:
        return base64.b64decode(text, validate=True)
    except binascii.Error, ValueError:
        raise DeviationError(f"{name} is not base64") from None
