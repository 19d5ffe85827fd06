"""Writes the attributes that a client sets into the record of an object. Pure."""

from collections.abc import Iterable, Sequence
from typing import Any

from msgspec.structs import replace

from qkms_node.api.convert.kmip_objects import MAX_NAME, KmipRecord, Name, UsageLimits, set_date
from qkms_node.errors import InvalidField
from qkms_node.frontends.kmip.attribute_table import DEFINITIONS, SETTABLE, USAGE_LIMITS, Definition
from qkms_node.frontends.kmip.attributes import Id, format_id, identify
from qkms_node.frontends.kmip.fields import check_fields
from qkms_node.frontends.kmip.names import BYTES, MESSAGES, TEXT_NAME, Tag
from qkms_node.frontends.kmip.ttlv import Item, Type, decode, encode

MAX_NAMES = 16
MAX_METADATA_BYTES = 8_192

DATES: dict[int, str] = {
    Tag.ACTIVATION_DATE: "activate_s",
    Tag.PROCESS_START_DATE: "process_start_s",
    Tag.PROTECT_STOP_DATE: "protect_stop_s",
    Tag.DEACTIVATION_DATE: "deactivate_s",
}
_RESTRICTIONS: dict[int, str] = {Tag.SENSITIVE: "sensitive", Tag.EXTRACTABLE: "extractable"}
_SHAPE: dict[int, str] = {
    Tag.OBJECT_TYPE: "object_type",
    Tag.CRYPTOGRAPHIC_ALGORITHM: "algorithm",
    Tag.CRYPTOGRAPHIC_LENGTH: "bits",
    Tag.KEY_FORMAT_TYPE: "key_format",
}


def read_value(items: Iterable[Item], tag: int, default: Any = None) -> Any:
    """Returns the last value of an attribute."""
    return next((item.value for item in reversed(list(items)) if item.tag == tag), default)


def define(key: Id) -> Definition:
    """Returns the definition of an attribute that clients may set. Raises InvalidField for another."""
    if isinstance(key, tuple) and key[0] not in ("", "y"):  # the vendor y is reserved for servers
        return DEFINITIONS[Tag.CUSTOM_ATTRIBUTE]
    if isinstance(key, tuple) or key == Tag.CUSTOM_ATTRIBUTE or SETTABLE.check([format_id(key)]):
        raise InvalidField(format_id(key), "is not an attribute that clients set; begin a custom one with x-")
    return DEFINITIONS[key]


def set_instances(record: KmipRecord, key: Id, items: Sequence[Item]) -> KmipRecord:
    """Replaces all instances of an attribute that clients may set. Raises InvalidField, Malformed."""
    if key == Tag.NAME:
        return replace(record, names=_parse_names(items))
    if key == Tag.FRESH:
        return replace(record, fresh=items[0].value)
    if key == Tag.USAGE_LIMITS:
        return _restrict(record, limits=_parse_limits(items[0]))
    if key == Tag.CRYPTOGRAPHIC_USAGE_MASK:
        return _restrict(record, usage=items[0].value, lenient=False)
    if isinstance(key, int) and key in DATES:
        return set_date(record, DATES[key], items[0].value)
    if isinstance(key, int) and key in _RESTRICTIONS:
        return _restrict(record, **{_RESTRICTIONS[key]: items[0].value})
    if isinstance(key, int) and key in _SHAPE:
        if (actual := getattr(record.shape, _SHAPE[key])) and items[0].value != actual:
            raise InvalidField(format_id(key), f"is {items[0].value}, but that of the object is {actual}")
        return replace(record, shape=replace(record.shape, **{_SHAPE[key]: items[0].value}))
    others = [stored for stored in record.attributes if identify(decode(stored)) != key]
    attributes = (*others, *map(encode, items))
    if (size := sum(map(len, attributes))) > MAX_METADATA_BYTES:
        raise InvalidField("attributes", f"take {size} bytes, the limit is {MAX_METADATA_BYTES}")
    return replace(record, attributes=attributes)


def _restrict(record: KmipRecord, **changes: object) -> KmipRecord:
    return replace(record, restrictions=replace(record.restrictions, **changes))


def _parse_names(items: Sequence[Item]) -> tuple[Name, ...]:
    """Some clients send an empty name for none."""
    names = [
        Name(value, item.read(Tag.NAME_TYPE, Type.ENUMERATION) or TEXT_NAME)
        for item in items
        if (value := item.read(Tag.NAME_VALUE, Type.TEXT))
    ]
    if len(names) > MAX_NAMES or any(len(name.value) > MAX_NAME for name in names):
        raise InvalidField("Name", f"an object has up to {MAX_NAMES} names of up to {MAX_NAME} characters")
    if len({name.value for name in names}) < len(names):
        raise InvalidField("Name", "is one that the object has already")
    return tuple(names)


def _parse_limits(item: Item) -> UsageLimits:
    check_fields(USAGE_LIMITS, item)
    total = item.read(Tag.USAGE_LIMITS_TOTAL, Type.LONG, -1)
    count = item.read(Tag.USAGE_LIMITS_COUNT, Type.LONG, total)
    unit = item.read(Tag.USAGE_LIMITS_UNIT, Type.ENUMERATION)
    if not 0 <= count <= total or unit not in (BYTES, MESSAGES):
        raise InvalidField("Usage Limits", "need a total, no higher count, and the unit Byte or Object")
    return UsageLimits(total, count, unit)
