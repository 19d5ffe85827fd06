"""The `detail` of a mutation's audit record: its arguments, for people and for a restore that applies it again.

It is part of the hashed record, so its content for a command must never change. From cluster version 8 on, it has
what the command selects in `FACTS.detail`, which is what a restore needs. From version 21 on, it also has every
other field that is neither binary nor at its default. Key material is always binary, so no secret can enter it.
"""

import json
from typing import Any

import msgspec

from qkms_node.ledger import commands as c

EARLIER_MAX_BYTES = 8 * 1024
"""Before cluster version 21, a larger detail is left out."""
MAX_BYTES = 56 * 1024
"""A larger detail follows its record in parts, because a restore reads lines of up to 64 KiB."""
PART_BYTES = MAX_BYTES // 2
"""Escaping can double the size of a part."""

_LEFT_OUT = frozenset(
    {
        # The record has these in its other fields.
        *("request", "anchor"),
        # These are long lists that only nodes make.
        *("versions", "chains", "marks", "shares", "certificates", "uses", "new_keys", "key_ids"),
        # A node's configuration is not for everybody who may read the audit log. An issuer selects its settings.
        "settings",
        # A restore takes its presence to mean that a key was discarded, so each command selects it.
        "grace_ms",
    }
)
_DEFAULTS: dict[type, list[tuple[str, object]]] = {}


def build_earlier_detail(command: c.AnyCommand) -> dict[str, Any] | None:
    """The detail before cluster version 21, as JSON values; None if it is empty or too large."""
    detail = _select_declared(command)
    return detail if detail and len(encode_detail(detail)) <= EARLIER_MAX_BYTES else None


def build_detail(command: c.AnyCommand) -> dict[str, Any]:
    """The detail of a command, as JSON values."""
    detail = _list_fields(command, _LEFT_OUT) | _select_declared(command)
    if isinstance(command, c.UpdateKey):  # it selects no labels
        detail["changes"] = _convert(command.changes)
    return detail


def encode_detail(detail: dict[str, Any]) -> str:
    """Returns a detail as the ASCII text that its record has."""
    return json.dumps(detail, separators=(",", ":"))


def _select_declared(command: c.AnyCommand) -> dict[str, Any]:
    declared = command.FACTS.detail
    fields = declared(command) if callable(declared) else {name: getattr(command, name) for name in declared}
    detail: dict[str, Any] = msgspec.to_builtins(fields)
    return detail


def _list_fields(record: msgspec.Struct, left_out: frozenset[str] = frozenset()) -> dict[str, Any]:
    """Leaves out defaults, so that a field which a later release adds does not change the result."""
    return {
        name: _convert(value)
        for name, default in _list_defaults(type(record))
        if name not in left_out and (value := getattr(record, name)) != default and not _is_binary(value)
    }


def _list_defaults(kind: type[msgspec.Struct]) -> list[tuple[str, object]]:
    if kind not in _DEFAULTS:
        _DEFAULTS[kind] = [
            (each.name, each.default if each.default_factory is msgspec.NODEFAULT else each.default_factory())
            for each in msgspec.structs.fields(kind)
        ]
    return _DEFAULTS[kind]


def _convert(value: Any) -> Any:
    if isinstance(value, msgspec.Struct):
        return _list_fields(value)
    if isinstance(value, dict):
        return {str(name): _convert(value[name]) for name in sorted(value) if not _is_binary((name, value[name]))}
    if isinstance(value, tuple | list):
        return [_convert(each) for each in value]
    return msgspec.to_builtins(value)


def _is_binary(value: Any) -> bool:
    return isinstance(value, bytes | bytearray | memoryview) or (
        isinstance(value, tuple | list) and any(map(_is_binary, value))
    )
