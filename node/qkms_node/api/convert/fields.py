"""Validates request fields: names, ids, durations, contexts. Each error names the field."""

import re
import uuid
from collections.abc import Mapping
from functools import lru_cache
from typing import Any

from google.protobuf.duration_pb2 import Duration

from qkms.crypto import limits
from qkms.key_ids import KEY_ID_RULE, is_basic, is_key_id
from qkms.plurals import count_of
from qkms.record_limits import MAX_LABELS
from qkms.v1 import common_pb2
from qkms_node.errors import InvalidField
from qkms_node.keys.grade import Grade
from qkms_node.service.ledger.freshness import Consistency, Level

_LABEL = r"[A-Za-z0-9_-]{1,63}"
_ADDRESS = re.compile(rf"(\[[0-9a-fA-F:.]+\]|{_LABEL}(?:\.{_LABEL})*\.?):([0-9]{{1,5}})")
_SAE_ID = re.compile(r"[A-Za-z0-9][A-Za-z0-9._:@/-]{0,127}")
_VERSION_NAME = re.compile(r"(keys/[^/]+)/versions/([1-9][0-9]{0,8})")

MAX_CONTEXT_PAIRS = limits.MAX_CONTEXT_PAIRS
MAX_CONTEXT_BYTES = limits.MAX_CONTEXT_BYTES
MAX_PAGE = 1000
DEFAULT_PAGE = 100


def request_id(value: str) -> str:
    """A request_id, as a UUID in canonical form."""
    return uuid_text("request_id", value)


def restore_id(value: str) -> str:
    """The id of a restore, as a UUID in canonical form."""
    return uuid_text("restore_id", value)


def session_id(value: str) -> str:
    """The id of a session, as a UUID in canonical form."""
    return uuid_text("session_id", value)


def session_name(field: str, value: str) -> str:
    """The session_id of `sessions/{session_id}`."""
    prefix, _, identifier = value.partition("/")
    if prefix != "sessions":
        raise InvalidField(field, f"is {value!r}; the name of a session is sessions/{{uuid}}")
    return uuid_text(field, identifier)


def key_id(field: str, value: str) -> str:
    """A key_id (`qkms.key_ids`)."""
    if not is_key_id(value):
        raise InvalidField(field, f"is {value[:80]!r}; a key_id is {KEY_ID_RULE}")
    return value


@lru_cache(maxsize=4_096)
def key_name(field: str, value: str) -> str:
    """The key_id of `keys/{key_id}`."""
    prefix, _, identifier = value.partition("/")
    if prefix != "keys":
        raise InvalidField(field, f"is {value[:80]!r}; the name of a key is keys/{{key_id}}")
    return key_id(field, identifier)


def version_name(field: str, value: str) -> tuple[str, int]:
    """The key_id and number of `keys/{key_id}/versions/{n}`."""
    match = _VERSION_NAME.fullmatch(value)
    if match is None:
        raise InvalidField(field, f"is {value[:80]!r}; the name of a version is keys/{{key_id}}/versions/{{n}}")
    return key_name(field, match[1]), int(match[2])


def node_id(field: str, value: str) -> str:
    """The id of a node."""
    return basic_id(field, value, "a node id")


def basic_id(field: str, value: str, noun: str = "an id") -> str:
    """1 to 63 characters of [a-z0-9._-], with a letter or digit at both ends."""
    if not is_basic(value):
        raise InvalidField(
            field,
            f"is {value[:80]!r}; {noun} is 1 to 63 of a-z 0-9 . _ - and begins and ends with a letter or digit",
        )
    return value


def address(field: str, value: str) -> str:
    """An address host:port, with an IPv6 host in brackets; at most 300 characters."""
    match = _ADDRESS.fullmatch(value) if len(value) <= 300 else None
    if match is None or not 1 <= int(match[2]) <= 65_535:
        raise InvalidField(field, f"is {value[:80]!r}; it must be host:port, with an IPv6 address in brackets")
    return value


def sae_id(field: str, value: str) -> str:
    """An ETSI GS QKD 014 SAE ID: 1 to 128 letters, digits and ._:@/-, beginning with a letter or digit."""
    if not _SAE_ID.fullmatch(value):
        raise InvalidField(
            field, f"is {value[:80]!r}; an SAE ID is 1 to 128 letters, digits and ._:@/- after a letter or digit"
        )
    return value


class CheckedContext(dict[str, str]):
    """A context that `context` has accepted, so that the items that share it need no check."""


def context(value: Mapping[str, str]) -> dict[str, str]:
    """An encryption context within its limits."""
    if type(value) is CheckedContext:
        return value
    if not value:
        return {}
    try:
        if len(value) > limits.MAX_CONTEXT_PAIRS:
            limits.check_context(value)  # refuses it before the copy, whose time no limit would bound
        pairs = {name: value[name] for name in value}  # faster than `items` of a protobuf map
        limits.check_context(pairs)
    except limits.FieldRefused as error:
        raise InvalidField.of(error) from None
    return pairs


def labels(value: Mapping[str, str]) -> dict[str, str]:
    """Labels within their limits, in canonical order."""
    if len(value) > MAX_LABELS:
        raise InvalidField("labels", f"has {len(value)} pairs; the maximum is {MAX_LABELS}")
    for name, text in value.items():
        if not name or len(name) > 63 or len(text) > 63:
            raise InvalidField("labels", f"{name[:63]!r}: names have 1 to 63 characters, values up to 63")
    return dict(sorted(value.items()))


def aad(value: bytes) -> bytes:
    """Additional authenticated data within its limit."""
    return value and message(limits.AAD, value)


def message(field: str, value: bytes) -> bytes:
    """Data to sign or authenticate, within its limit."""
    try:
        limits.check_data(field, value)
    except limits.FieldRefused as error:
        raise InvalidField.of(error) from None
    return value


def ciphertext(field: str, value: bytes) -> bytes:
    """A ciphertext, signature or MAC within its limit."""
    try:
        limits.check_ciphertext(field, value)
    except limits.FieldRefused as error:
        raise InvalidField.of(error) from None
    return value


def estimate_page(request: Any) -> int:
    """The bytes that a page of a listing usually has at most."""
    return min(int(request.page_size) or DEFAULT_PAGE, MAX_PAGE) * 512 if request.page_size >= 0 else 0


def sized(field: str, value: bytes, size: int) -> bytes:
    """Bytes of exactly `size`."""
    if len(value) != size:
        raise InvalidField(field, f"has {len(value)} bytes; it must have {size}")
    return value


def milliseconds(field: str, value: Duration, low: int, high: int) -> int:
    """A duration in whole milliseconds within [low, high]."""
    total = value.ToMilliseconds()
    if total < low:
        raise InvalidField(field, f"is {duration_text(total)}; the minimum is {duration_text(low)}")
    if total > high:
        raise InvalidField(field, f"is {duration_text(total)}; the maximum is {duration_text(high)}")
    return total


def duration_text(milliseconds: int) -> str:
    """A duration for people, exact: "30 days", "1 hour 30 minutes", "0.25 seconds"."""
    if milliseconds < 0:
        return f"-{duration_text(-milliseconds)}"
    parts = []
    rest = milliseconds
    for unit, size in (("day", 86_400_000), ("hour", 3_600_000), ("minute", 60_000)):
        count, rest = divmod(rest, size)
        if count:
            parts.append(count_of(count, unit))
    if rest or not parts:
        parts.append(count_of(rest / 1000, "second", spec="g"))
    return " ".join(parts)


def grade(field: str, value: int) -> int:
    """A required grade; 0 means any."""
    if value and value not in {int(known) for known in Grade}:
        raise InvalidField(field, f"is {value}, which is not a known grade that can be required")
    return value


def page_size(value: int) -> int:
    """The page size, limited to 1000; 0 means the default of 100."""
    if value < 0:
        raise InvalidField("page_size", f"is {value}; the minimum is 0")
    return min(value, MAX_PAGE) or DEFAULT_PAGE


def parse_consistency(message: common_pb2.Consistency, present: bool) -> Consistency | None:
    """The requested consistency; None if the method's default applies."""
    if not present or message.level == common_pb2.CONSISTENCY_LEVEL_UNSPECIFIED:
        return None
    try:
        level = Level(message.level)
    except ValueError:
        raise InvalidField("consistency.level", f"is {message.level}, which is not a known level") from None
    if level is Level.AT_LEAST and message.revision == 0:
        raise InvalidField("consistency.revision", "is required with AT_LEAST")
    staleness_ms = 0
    if level is Level.BOUNDED and message.HasField("max_staleness"):
        staleness_ms = milliseconds("consistency.max_staleness", message.max_staleness, 1, 3_600_000)
    return Consistency(level, message.revision, staleness_ms)


def uuid_text(field: str, value: str) -> str:
    """A UUID in canonical form."""
    try:
        parsed = uuid.UUID(value)
    except ValueError:
        raise InvalidField(field, f"is {value[:80]!r}, which is not a UUID") from None
    if str(parsed) != value.lower():
        raise InvalidField(field, f"is {value[:80]!r}; a UUID must have the form 8-4-4-4-12 hexadecimal digits")
    return str(parsed)
