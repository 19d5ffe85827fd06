"""Reads the fields of key requests: filters, etags, states, imports. Settings of a key are in `key_settings`."""

import re

from qkms.crypto.wrapping import Method
from qkms.v1 import key_pb2 as pb
from qkms_node.api.convert import fields
from qkms_node.api.convert.key_settings import algorithm
from qkms_node.errors import InvalidField
from qkms_node.ledger.keys.records import VersionState
from qkms_node.service.keys.listing import KeyFilter

MAX_REASON = 256
MAX_WRAPPED_BYTES = 16_384

_ETAG = re.compile(r'"([1-9][0-9]{0,18})"')
_IMPORT_NAME = re.compile(r"(keys/[^/]+)/imports/([^/]+)")


def revision_of(field: str, etag: str) -> int:
    """The revision that an etag stands for; 0 for none."""
    if not etag:
        return 0
    match = _ETAG.fullmatch(etag)
    if match is None:
        raise InvalidField(field, f"is {etag[:80]!r}, which is not an etag of a key; pass one as it was read")
    return int(match[1])


def key_filter(message: pb.KeyFilter) -> KeyFilter:
    """The filter of a listing of keys."""
    if message.state not in pb.KeyState.values():
        raise InvalidField("filter.state", f"is {message.state}, which is not a key state")
    disabled = {pb.KEY_STATE_ENABLED: False, pb.KEY_STATE_DISABLED: True}.get(message.state)
    return KeyFilter(
        labels=fields.labels(message.labels),
        algorithm=algorithm(message.algorithm) if message.algorithm else "",
        prefix=message.key_id_prefix,
        disabled=disabled,
        deleted=message.state == pb.KEY_STATE_DELETED,
    )


def version_states(values: list[int]) -> frozenset[VersionState]:
    """The states of a filter; none: any."""
    try:
        return frozenset(VersionState(value) for value in values)
    except ValueError:
        raise InvalidField("states", "has a number that is not a version state") from None


def reason(value: str) -> str:
    """Why something is done, within its limit."""
    if len(value) > MAX_REASON:
        raise InvalidField("reason", f"has {len(value)} characters, the limit is {MAX_REASON}")
    return value


def method(value: int) -> Method:
    """A known wrapping method."""
    try:
        return Method(value)
    except ValueError:
        known = ", ".join(m.name for m in Method)
        raise InvalidField("method", f"is missing or unknown; use one of {known}") from None


def import_name(field: str, value: str) -> tuple[str, str]:
    """The key_id and import id of `keys/{key_id}/imports/{uuid}`."""
    match = _IMPORT_NAME.fullmatch(value)
    if match is None:
        raise InvalidField(field, f"is {value[:80]!r}; an import's name is keys/{{key_id}}/imports/{{uuid}}")
    return fields.key_name(field, match[1]), fields.uuid_text(field, match[2])


def wrapped(value: bytes) -> bytes:
    """Wrapped material within its limit."""
    if not 1 <= len(value) <= MAX_WRAPPED_BYTES:
        raise InvalidField("wrapped_material", f"is {len(value)} bytes; it must be 1 to {MAX_WRAPPED_BYTES}")
    return value
