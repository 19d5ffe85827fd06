"""Reads the settings of a key from CreateKey and UpdateKey requests.

A setting needs no code here if all its values are valid, and it has the same name in the protocol and the ledger.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import Any

from google.protobuf.duration_pb2 import Duration
from msgspec import UNSET

from qkms.record_limits import MAX_LEAD_TIME_MS, MAX_PERIOD_MS, MAX_QBER, MAX_STALENESS_MS
from qkms.v1 import key_pb2 as pb
from qkms_node.api.convert import access_fields, fields
from qkms_node.config.sections import LimitsSection
from qkms_node.errors import InvalidField
from qkms_node.keys.grade import Grade
from qkms_node.ledger.commands import CreateKey, KeyChanges, Request

_LABEL = "labels."


def new_key(identity: Request, request: pb.CreateKeyRequest, limits: LimitsSection) -> CreateKey:
    """The command for a new key, still without its first version."""
    given = _values(request, "", [path for path in PATHS if path in request.DESCRIPTOR.fields_by_name])
    _check_period("rotation_period", given["rotation_period_ms"], limits)
    if not request.HasField("max_staleness"):
        given["max_staleness_ms"] = limits.default_max_staleness_ms
    given |= {
        name: given[name] or UNSET
        for name in ("required_context", "allow_leases", "allow_older_versions", "lead_time_ms")
    }
    return CreateKey(
        request=identity,
        key_id=fields.key_id("key_id", request.key_id),
        algorithm=algorithm(request.algorithm),
        new=None,
        exportable=request.exportable,
        **given,
    )


def changes(request: pb.UpdateKeyRequest, limits: LimitsSection) -> KeyChanges:
    """The settings that the mask names, with their new values."""
    paths = list(request.update_mask.paths)
    if not paths:
        raise InvalidField("update_mask", f"names no field; it may name {', '.join(PATHS)}")
    names = [path.removeprefix(_LABEL) for path in paths if path.startswith(_LABEL)]
    paths = [path for path in paths if not path.startswith(_LABEL)]
    for path in paths:
        if path not in PATHS:
            raise InvalidField("update_mask", f"names {path[:80]!r}; it may name {', '.join(PATHS)}")
    if names and "labels" in paths:
        raise InvalidField("update_mask", "names both all labels and single ones; name only one of the two")
    given = request.key.labels
    edited = fields.labels({name: given.get(name, "") for name in names})
    edits = {name: text if name in given else None for name, text in edited.items()}
    changed = KeyChanges(**_values(request.key, "key.", paths), label_changes=edits or None)
    _check_period("key.rotation_period", changed.rotation_period_ms or 0, limits)
    return changed


def max_rotation_period(value: Duration, limits: LimitsSection) -> int:
    """Returns a tenant's longest rotation period in milliseconds, or 0 for none. A key must be able to have it."""
    period_ms = fields.milliseconds("max_rotation_period", value, 1, MAX_PERIOD_MS) if value.ByteSize() else 0
    _check_period("max_rotation_period", period_ms, limits)
    return period_ms


def algorithm(value: int) -> str:
    """The name of a known algorithm."""
    if not value or value not in pb.KeyAlgorithm.values():
        known = ", ".join(pb.KeyAlgorithm.keys()[1:])
        raise InvalidField("algorithm", f"is missing or unknown; use one of {known}")
    return pb.KeyAlgorithm.Name(value)  # type: ignore[arg-type]


def _values(message: pb.CreateKeyRequest | pb.Key, parent: str, paths: Iterable[str]) -> dict[str, Any]:
    """Validates the fields at `paths`, and returns their values under the names that the ledger's commands use.

    An error names the field as `parent` followed by its path.
    """
    return {
        _LEDGER_NAMES.get(path, path): _VALIDATORS[path](parent + path, message)
        if path in _VALIDATORS
        else getattr(message, path)
        for path in paths
    }


def _required_grade(field: str, value: int) -> int:
    if value == Grade.IMPORTED:
        raise InvalidField(field, "cannot be IMPORTED: that is the absence of a grade")
    return fields.grade(field, value)


def _max_qber(field: str, value: float) -> float:
    # "not <=" so that a NaN is refused: no QBER would be over it.
    if not 0 <= value <= MAX_QBER:
        raise InvalidField(
            field, f"is {value}; it is a fraction up to {MAX_QBER}, above which no link supplies keys; 0: any"
        )
    return value


def _required_context(field: str, names: Sequence[str]) -> tuple[str, ...]:
    """Validates the names that every context must have, and returns them in canonical order."""
    if len(names) > fields.MAX_CONTEXT_PAIRS:
        raise InvalidField(field, f"has {len(names)} names, the limit is {fields.MAX_CONTEXT_PAIRS}")
    for name in names:
        if not 1 <= len(name.encode()) <= fields.MAX_CONTEXT_BYTES:
            raise InvalidField(field, f"{name[:32]!r}: a name has 1 to {fields.MAX_CONTEXT_BYTES} bytes")
    return tuple(sorted(set(names)))


def _rotation_period(field: str, message: pb.CreateKeyRequest | pb.Key) -> int:
    """Returns the rotation period in milliseconds, or 0 for a key that is not rotated automatically."""
    if not message.HasField("rotation_period"):
        return 0
    return fields.milliseconds(field, message.rotation_period, 1, MAX_PERIOD_MS)


def _lead_time(field: str, message: pb.CreateKeyRequest | pb.Key) -> int:
    """Returns the lead time in milliseconds, or 0 if the key has none."""
    if not message.lead_time.ByteSize():
        return 0
    return fields.milliseconds(field, message.lead_time, 1_000, MAX_LEAD_TIME_MS)


def _check_period(field: str, period_ms: int, limits: LimitsSection) -> None:
    """Raises InvalidField if the rotation period is below this node's configured minimum.

    The ledger cannot check this when it applies the command, because all nodes must then decide alike.
    """
    minimum = limits.min_rotation_period_ms
    if period_ms and period_ms < minimum:
        raise InvalidField(
            field, f"is {period_ms / 1000:g} s; this cluster rotates a key every {minimum / 1000:g} s at most"
        )


_VALIDATORS: dict[str, Callable[[str, Any], object]] = {
    "labels": lambda _, message: fields.labels(message.labels),
    "required_grade": lambda field, message: _required_grade(field, message.required_grade),
    "max_staleness": lambda field, m: fields.milliseconds(field, m.max_staleness, 0, MAX_STALENESS_MS),
    "rotation_period": _rotation_period,
    "lead_time": _lead_time,
    "max_qber": lambda field, message: _max_qber(field, message.max_qber),
    "required_context": lambda field, message: _required_context(field, message.required_context),
    "creator": lambda field, message: access_fields.principal(field, message.creator),
}
"""Settings with limits: the path in the protocol, and a function of that path (for errors) and the message."""

_LEDGER_NAMES = {
    "max_staleness": "max_staleness_ms",
    "rotation_period": "rotation_period_ms",
    "lead_time": "lead_time_ms",
    "min_decrypt_version": "min_decrypt",
    "min_encrypt_version": "min_encrypt",
}
"""Settings that the ledger's commands name otherwise."""

PATHS = tuple(
    {own: path for path, own in _LEDGER_NAMES.items()}.get(f, f)
    for f in KeyChanges.__struct_fields__
    if f != "label_changes"
)
"""What an update mask may name, besides single labels."""
