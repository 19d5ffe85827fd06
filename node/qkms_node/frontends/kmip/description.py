"""Reads the attributes of an object from its key, version and record. Pure."""

from collections.abc import Callable
from typing import Any

from qkms_node.api.convert.kmip_objects import CUSTOM, DEFAULT_USAGE, GROUP, ManagedObject, compute_state
from qkms_node.errors import InvalidField
from qkms_node.frontends.kmip.attribute_table import DEFINITIONS
from qkms_node.frontends.kmip.attributes import (
    Id,
    build_custom,
    build_link,
    build_name,
    group,
    is_metadata,
    list_stored,
)
from qkms_node.frontends.kmip.enumerations import LinkType, ObjectType
from qkms_node.frontends.kmip.names import State, Tag
from qkms_node.frontends.kmip.ttlv import Item, Malformed, Type, decode

LEASE_S = 3600
"""How long a client should use an object before it asks about it again."""
UNSPECIFIED_RNG = (Item(Tag.RNG_ALGORITHM, Type.ENUMERATION, 1),)


def describe(one: ManagedObject, now_s: float) -> dict[Id, list[Item]]:
    """Returns all attributes of an object but its Digest, which needs the material."""
    try:
        custom = group([*map(decode, one.record.attributes), *list_labelled(one)])
    except Malformed as error:
        raise _damaged(one, error) from None
    found = {key: list_instances(one, key, now_s) for key in (*DEFINITIONS, *custom)}
    return {key: items for key, items in found.items() if items}


def list_instances(one: ManagedObject, key: Id, now_s: float) -> list[Item]:
    """Returns the instances of one attribute: those that clients have set, then those that follow from others."""
    if key == Tag.NAME:
        return [build_name(name.value, name.kind) for name in one.record.names]
    if key == Tag.STATE:
        return [Item(Tag.STATE, Type.ENUMERATION, compute_state(one, now_s))]
    if key == Tag.DESTROY_DATE and compute_state(one, now_s) < State.DESTROYED:
        return []  # an operator has restored it
    if not isinstance(key, tuple) and key in _VALUES:
        value = _VALUES[key](one)
        return [] if value is None else [Item(key, DEFINITIONS[key].kind, value)]
    if not is_metadata(key):
        return []
    try:
        stored = list_stored(one.record, key)
    except Malformed as error:
        raise _damaged(one, error) from None
    if key == Tag.ORIGINAL_CREATION_DATE and not stored and one.is_generated:
        return [Item(Tag.ORIGINAL_CREATION_DATE, Type.TIME, one.key.create_ms // 1000)]
    if key == Tag.LINK:
        links = {
            LinkType.REPLACED_OBJECT: one.record.replaces,
            LinkType.REPLACEMENT_OBJECT: one.record.replaced_by,
        }
        return [*stored, *(build_link(kind, uid) for kind, uid in links.items() if uid)]
    return stored + group(list_labelled(one)).get(key, [])


def list_labelled(one: ManagedObject) -> list[Item]:
    """The attributes that an operator has set with labels."""
    return [
        Item(Tag.OBJECT_GROUP, Type.TEXT, text)
        if label == GROUP
        else build_custom("x", label.removeprefix(CUSTOM), Item(Tag.ATTRIBUTE_VALUE, Type.TEXT, text))
        for label, text in sorted(one.key.labels.items())
        if label == GROUP or label.startswith(CUSTOM)
    ]


def _damaged(one: ManagedObject, error: Malformed) -> InvalidField:
    return InvalidField(one.uid, f"has damaged labels ({error}); ask an operator to repair them")


def _read_usage(one: ManagedObject) -> int | None:
    is_symmetric = one.record.shape.object_type == ObjectType.SYMMETRIC_KEY
    return one.record.restrictions.usage or (DEFAULT_USAGE if is_symmetric else None)


def _read_limits(one: ManagedObject) -> tuple[Item, ...] | None:
    if (limits := one.record.restrictions.limits) is None:
        return None
    return (
        Item(Tag.USAGE_LIMITS_TOTAL, Type.LONG, limits.total),
        Item(Tag.USAGE_LIMITS_COUNT, Type.LONG, limits.count),
        Item(Tag.USAGE_LIMITS_UNIT, Type.ENUMERATION, limits.unit),
    )


def _read_deactivation(one: ManagedObject) -> int | None:
    given = one.record.restrictions
    return min((each for each in (given.deactivate_s, given.revoke_s) if each is not None), default=None)


def _read_compromise(one: ManagedObject) -> int | None:
    return one.version.compromise_ms // 1000 if one.version and one.version.compromise_ms else None


def _read_occurrence(one: ManagedObject) -> int | None:
    """Returns when the object was compromised, in Unix seconds, or None if it was not.

    If Revoke gave no date, this is the time of creation, because the object may have been compromised from the
    start.
    """
    if one.record.revocation and one.record.revocation.occurrence_s is not None:
        return one.record.revocation.occurrence_s
    return one.key.create_ms // 1000 if _read_compromise(one) else None


def _read_revocation(one: ManagedObject) -> tuple[Item, ...] | None:
    if (given := one.record.revocation) is None:
        return None
    message = (Item(Tag.REVOCATION_MESSAGE, Type.TEXT, given.message),) if given.message else ()
    return Item(Tag.REVOCATION_REASON_CODE, Type.ENUMERATION, given.code), *message


def _read_last_change(one: ManagedObject) -> int:
    given = one.record.restrictions
    marks = () if one.key.kmip else (given.activate_s, given.revoke_s)
    return max(
        each or 0 for each in (one.key.create_ms // 1000, one.record.change_s, _read_compromise(one), *marks)
    )


_VALUES: dict[int, Callable[[ManagedObject], Any]] = {
    Tag.UNIQUE_IDENTIFIER: lambda one: one.uid,
    Tag.OBJECT_TYPE: lambda one: one.record.shape.object_type,
    Tag.CRYPTOGRAPHIC_ALGORITHM: lambda one: one.record.shape.algorithm or None,
    Tag.CRYPTOGRAPHIC_LENGTH: lambda one: one.record.shape.bits or None,
    Tag.KEY_FORMAT_TYPE: lambda one: one.record.shape.key_format or None,
    Tag.CRYPTOGRAPHIC_USAGE_MASK: _read_usage,
    Tag.USAGE_LIMITS: _read_limits,
    Tag.FRESH: lambda one: one.record.fresh,
    Tag.ACTIVATION_DATE: lambda one: one.record.restrictions.activate_s,
    Tag.PROCESS_START_DATE: lambda one: one.record.restrictions.process_start_s,
    Tag.PROTECT_STOP_DATE: lambda one: one.record.restrictions.protect_stop_s,
    Tag.DEACTIVATION_DATE: _read_deactivation,
    Tag.SENSITIVE: lambda one: one.record.restrictions.sensitive,
    Tag.EXTRACTABLE: lambda one: one.key.exportable,
    Tag.ALWAYS_SENSITIVE: lambda one: one.record.always_sensitive,
    Tag.NEVER_EXTRACTABLE: lambda one: one.record.never_extractable,
    Tag.INITIAL_DATE: lambda one: one.key.create_ms // 1000,
    Tag.LAST_CHANGE_DATE: _read_last_change,
    Tag.COMPROMISE_DATE: _read_compromise,
    Tag.COMPROMISE_OCCURRENCE_DATE: _read_occurrence,
    Tag.DESTROY_DATE: lambda one: one.record.destroy_s,
    Tag.REVOCATION_REASON: _read_revocation,
    Tag.KEY_VALUE_PRESENT: lambda one: None if one.record.has_value else False,
    Tag.LEASE_TIME: lambda _: LEASE_S,
    Tag.RANDOM_NUMBER_GENERATOR: lambda one: UNSPECIFIED_RNG if one.is_generated else None,
}
"""For each attribute with one instance: its value, or None."""
