"""Builds the record of a new object from the attributes of Create, Create Key Pair, Register and ReKey."""

import time
from collections.abc import Iterable, Sequence
from difflib import get_close_matches

from msgspec.structs import replace

from qkms_node.api.convert.kmip_objects import KmipRecord, Shape, count_from_now
from qkms_node.errors import InvalidField
from qkms_node.frontends.kmip.attribute_table import CLAIMS, DEFINITIONS, PROTECTIONS, Setter
from qkms_node.frontends.kmip.attributes import Id, build_name, group, is_custom, list_stored
from qkms_node.frontends.kmip.fields import format_tag
from qkms_node.frontends.kmip.names import State, Tag
from qkms_node.frontends.kmip.templates import define, read_value, set_instances
from qkms_node.frontends.kmip.ttlv import Item, Type

SOFTWARE = 1
"""The bit of a Protection Storage Mask that describes nodes."""
STORAGE_NOTE = "must allow Software"

_EFFECTIVE = {
    name.lower(): name
    for name in (
        *(format_tag(tag) for tag, each in DEFINITIONS.items() if each.setter in (Setter.CREATOR, Setter.CLIENT)),
        *map(format_tag, (Tag.STATE, *PROTECTIONS)),
        *("Rotate Automatic", "Rotate Interval", "Rotate Offset"),
    )
}
"""The attributes whose misspelling must not be stored as a custom attribute, which has no effect."""
_SIMILAR = 0.85

_CREATED_ACTIVE = Item(Tag.STATE, Type.ENUMERATION, int(State.ACTIVE))
_REGISTERED_WRAPPED = Item(Tag.KEY_WRAP_TYPE, Type.BOOLEAN, True)
"""This and _CREATED_ACTIVE are stored among the metadata, under tags that no client can set there or read."""


def build_record(shape: Shape, items: Iterable[Item], *, was_wrapped: bool = False) -> KmipRecord:
    """Returns the record of a new object. Raises InvalidField, Malformed."""
    record = fill_record(KmipRecord(shape, fresh=True), items)
    return set_instances(record, Tag.KEY_WRAP_TYPE, [_REGISTERED_WRAPPED]) if was_wrapped else record


def fill_record(record: KmipRecord, items: Iterable[Item]) -> KmipRecord:
    """Sets attributes of a new object. Names add to those that it has; other attributes replace their values."""
    given = [*(build_name(name.value, name.kind) for name in record.names), *items]
    for tag in (Tag.ORIGINAL_CREATION_DATE, _CREATED_ACTIVE.tag, _REGISTERED_WRAPPED.tag):  # of a predecessor
        record = set_instances(record, tag, [])
    for key, instances in group(item for item in given if item.tag not in CLAIMS).items():
        _refuse_misspelling(key)
        many = is_custom(key) or define(key).many
        record = set_instances(record, key, [*dict.fromkeys(instances)] if many else instances[-1:])
    rules = record.restrictions
    record = replace(record, always_sensitive=rules.sensitive, never_extractable=not rules.extractable)
    if read_value(given, Tag.ALWAYS_SENSITIVE) and not record.always_sensitive:
        raise InvalidField("Always Sensitive", "is true, but Sensitive is not; set that too")
    if read_value(given, Tag.NEVER_EXTRACTABLE) and not record.never_extractable:
        raise InvalidField("Never Extractable", "is true, but Extractable is not false; set that too")
    _require_software(
        Tag.PROTECTION_STORAGE_MASK, [one for one in given if one.tag == Tag.PROTECTION_STORAGE_MASK]
    )
    return _apply_state(record, read_value(given, Tag.STATE))


def check_storage(payload: Item, *tags: Tag) -> None:
    """Raises InvalidField if one of these lists of Protection Storage Masks excludes software."""
    for masks in (each for tag in tags for each in payload.all(tag)):
        _require_software(masks.tag, masks.members())


def was_created_active(record: KmipRecord) -> bool:
    """Whether the attribute State, not Activate or a date, has activated the object."""
    return bool(list_stored(record, _CREATED_ACTIVE.tag))


def was_registered_wrapped(record: KmipRecord) -> bool:
    """Whether Register has unwrapped the material. Release 0.2.0 did not record that."""
    return bool(list_stored(record, _REGISTERED_WRAPPED.tag))


def _apply_state(record: KmipRecord, state: int | None) -> KmipRecord:
    """Applies the State that a request gives to a new object.

    An Activation Date takes precedence, because the client's clock may disagree about whether it has passed.
    """
    if state and state > State.ACTIVE:
        raise InvalidField("State", "of a new object is Pre-Active or Active; revoke the object afterwards")
    if state != State.ACTIVE or record.restrictions.activate_s is not None:
        return record
    record = count_from_now(record, int(time.time()), activate_s=0)
    return set_instances(record, Tag.STATE, [_CREATED_ACTIVE])


def _require_software(tag: int, masks: Sequence[Item]) -> None:
    if any(each.value for each in masks) and not any(
        each.kind is Type.INTEGER and each.value & SOFTWARE for each in masks
    ):
        raise InvalidField(format_tag(tag), f"{STORAGE_NOTE}: nodes store all objects in the same way")


def _refuse_misspelling(key: Id) -> None:
    if isinstance(key, tuple) and not key[0] and not key[1].startswith("y-"):
        for similar in get_close_matches(key[1][:64].lower(), _EFFECTIVE, 1, _SIMILAR):
            problem = f"would only be stored; if it is not {_EFFECTIVE[similar]}, begin it with x-"
            raise InvalidField(key[1][:64], problem)
