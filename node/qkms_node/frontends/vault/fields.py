"""Reads fields of requests as Vault's framework does, and writes Vault's text forms: `vault:v1:…` and base64.

Types are weak, because Vault's command line sends every value as text. null counts as absent.
"""

import binascii
import re
from collections.abc import Mapping
from datetime import timedelta
from typing import Any

import msgspec

from qkms.durations import parse_duration
from qkms_node.errors import InvalidField

MARK = "vault:v"
_VERSIONED = re.compile(r"vault:v\+?0*([0-9]{1,9}):")
_BOOLEANS = {"true": True, "t": True, "1": True, "false": False, "f": False, "0": False, "": False}
_OCTAL = re.compile(r"^([+-]?)0(?=[0-9_])")
_GO_UNITS_S = {"ns": 1e-9, "us": 1e-6, "\u00b5s": 1e-6, "\u03bcs": 1e-6, "ms": 1e-3, "s": 1, "m": 60, "h": 3_600}
_GO_TERM = re.compile(rf"([0-9]+(?:\.[0-9]*)?|\.[0-9]+)({'|'.join(_GO_UNITS_S)})")
_MAX_DURATION_CHARACTERS = 64

Body = Mapping[str, Any]


def text(body: Body, name: str, default: str = "") -> str:
    """Reads text, also from a number or a boolean."""
    value = body.get(name)
    if isinstance(value, str):
        return value
    if value is None:
        return default
    if not isinstance(value, int | float):
        raise InvalidField(name, "must be text")
    return str(int(value) if isinstance(value, bool) else value)


def flag(body: Body, name: str, default: bool = False) -> bool:
    """Reads a boolean, also from 0, 1 or text."""
    value = body.get(name)
    if value is None:
        return default
    if not isinstance(value, str | int) or (found := _BOOLEANS.get(str(value).lower())) is None:
        raise InvalidField(name, "must be true or false")
    return found


def integer(body: Body, name: str, default: int = 0) -> int:
    """Reads an integer of 32 bits, also from a boolean or from text in Go's syntax."""
    value = body.get(name)
    if value is None:
        return default
    if isinstance(value, str) and value.isascii() and value == value.strip() and len(value) <= 40:
        try:
            value = int(_OCTAL.sub(r"\g<1>0o", value) or "0", 0)
        except ValueError:
            value = None
    if not isinstance(value, int) or abs(value) >= 1 << 31:
        raise InvalidField(name, "must be a whole number")
    return int(value)


def number(body: Body, name: str, default: int = 0) -> int:
    """Like `integer`, for a field that cannot be negative."""
    value = integer(body, name, default)
    if value < 0:
        raise InvalidField(name, "must be a whole number, 0 or more")
    return value


def duration(body: Body, name: str) -> timedelta | None:
    """Reads whole seconds from a number, a Go duration such as `1h30m`, or `30d`; None if the field is absent."""
    if body.get(name) is None:
        return None
    value = (text(body, name).removeprefix("+") or "0") if not isinstance(body[name], bool) else "?"
    try:
        if len(value) > _MAX_DURATION_CHARACTERS:
            raise ValueError("is too long")
        if not _GO_TERM.sub("", value):
            value = str(sum(float(amount) * _GO_UNITS_S[unit] for amount, unit in _GO_TERM.findall(value)))
        return timedelta(seconds=int(round(parse_duration(value), 6)))
    except ValueError as error:
        raise InvalidField(name, str(error)) from None


def read_bytes(body: Body, name: str) -> bytes:
    """Reads a field in base64; empty if it is absent."""
    value = body.get(name)
    if value is None:
        return b""
    return decode_base64(name, value if isinstance(value, str) else text(body, name))


def decode_base64(name: str, value: str) -> bytes:
    """Decodes padded base64. Like Go, it skips line breaks, which `base64` adds in a shell."""
    if "\n" in value or "\r" in value:
        value = value.replace("\n", "").replace("\r", "")
    try:  # msgspec takes a seventh of the time of binascii, during which the event loop waits
        return msgspec.convert(value, bytes)
    except msgspec.ValidationError, UnicodeError:
        raise InvalidField(name, "is not base64") from None


def encode_base64(value: bytes) -> str:
    """Bytes in base64."""
    return binascii.b2a_base64(value, newline=False).decode()


def encode_versioned(version: int, value: bytes) -> str:
    """Prefixes a ciphertext, signature or MAC with its key version."""
    return f"{MARK}{version}:{msgspec.to_builtins(value)}"  # in base64


def split_versioned(name: str, value: str) -> tuple[int, str]:
    """Returns N and the rest of `vault:vN:…`. N may be 0, with which Vault's first releases began ciphertexts."""
    found = _VERSIONED.match(value)
    if found is None:
        problem = f"does not begin with {MARK}N:, as all values from this API do" if value else "is missing"
        raise InvalidField(name, problem)
    return int(found[1]), value[found.end() :]


def decode_versioned(name: str, value: str) -> tuple[int, bytes]:
    """The inverse of `encode_versioned`. Only a ciphertext may name version 0, which stands for version 1."""
    version, rest = split_versioned(name, value)
    if not version and name != "ciphertext":
        raise InvalidField(name, "names version 0; versions start at 1")
    return version or 1, decode_base64(name, rest)


def context(body: Body) -> dict[str, str]:
    """Reads `context` as the one pair of a native context."""
    value = "context" in body and read_bytes(body, "context")
    return {"context": encode_base64(value)} if value else {}
