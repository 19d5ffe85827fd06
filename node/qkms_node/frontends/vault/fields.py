"""Reads fields of requests, and writes the text forms of Vault: `vault:v1:…` and base64."""

import binascii
import re
from collections.abc import Mapping
from datetime import timedelta
from typing import Any

from qkms.durations import parse_duration
from qkms_node.errors import InvalidField

MARK = "vault:v"
_VERSIONED = re.compile(r"vault:v([1-9][0-9]{0,8}):(.+)", re.DOTALL)

Body = Mapping[str, Any]


def text(body: Body, name: str, default: str = "") -> str:
    """A text field."""
    value = body.get(name, default)
    if value is None:
        return default
    if not isinstance(value, str):
        raise InvalidField(name, "must be text")
    return value


def flag(body: Body, name: str) -> bool:
    """Reads a boolean, also from text, as Vault's command line sends it."""
    value = body.get(name)
    if value is None:
        return False
    if isinstance(value, str):
        value = {"true": True, "1": True, "false": False, "0": False, "": False}.get(value.lower(), value)
    if not isinstance(value, bool):
        raise InvalidField(name, "must be true or false")
    return value


def number(body: Body, name: str, default: int = 0) -> int:
    """Reads a non-negative integer, also from text."""
    value = body.get(name)
    if value is None:
        return default
    if isinstance(value, str) and value.isascii() and value.isdigit() and len(value) < 10:
        value = int(value)
    if not isinstance(value, int) or isinstance(value, bool) or not 0 <= value < 1 << 31:
        raise InvalidField(name, "must be a whole number")
    return value


def duration(body: Body, name: str) -> timedelta | None:
    """A time in seconds, or as text with units such as `1h30m`; None if it is absent."""
    value = body.get(name)
    if value is None or value == "":
        return None
    try:
        seconds = parse_duration(str(value))
    except ValueError as error:
        raise InvalidField(name, str(error)) from None
    return timedelta(seconds=seconds)


def read_bytes(body: Body, name: str) -> bytes:
    """A field in base64; empty if it is absent."""
    return decode_base64(name, text(body, name))


def decode_base64(name: str, value: str) -> bytes:
    """The bytes of a text in base64."""
    try:
        return binascii.a2b_base64(value, strict_mode=True)
    except (binascii.Error, ValueError):
        raise InvalidField(name, "is not base64") from None


def encode_base64(value: bytes) -> str:
    """Bytes in base64."""
    return binascii.b2a_base64(value, newline=False).decode()


def encode_versioned(version: int, value: bytes) -> str:
    """Prefixes a ciphertext, signature or MAC with its key version."""
    return f"{MARK}{version}:{encode_base64(value)}"


def decode_versioned(name: str, value: str) -> tuple[int, bytes]:
    """The inverse of `encode_versioned`."""
    found = _VERSIONED.fullmatch(value)
    if found is None:
        raise InvalidField(name, f"does not begin with {MARK}N:, as all values from this API do")
    return int(found[1]), decode_base64(name, found[2])


def context(body: Body) -> dict[str, str]:
    """The context that a ciphertext is bound to."""
    value = text(body, "context")
    return {"context": encode_base64(decode_base64("context", value))} if value else {}
