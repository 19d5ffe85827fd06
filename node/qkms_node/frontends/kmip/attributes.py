"""The forms of attributes in requests and responses. Pure.

KMIP 1 names them in text, inside `Attribute`; KMIP 2 uses their own tags, inside `Attributes`. Requests are
converted to the second form.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace

from qkms_node.api.convert.kmip_objects import KmipRecord
from qkms_node.errors import InvalidField
from qkms_node.frontends.kmip.attribute_table import CLAIMS, DEFINITIONS, NAME, REFUSED, SKIPPED, Setter
from qkms_node.frontends.kmip.fields import EXTENSIONS, check_fields, format_tag, is_empty
from qkms_node.frontends.kmip.names import NAME_TYPES, TEXT_NAME, Tag, Version
from qkms_node.frontends.kmip.ttlv import Item, Malformed, Type, decode, structure

MAX_NAMED = 512
"""Attributes that one operation asks or searches for."""
_TAGS = {format_tag(tag): tag for tag in {*DEFINITIONS, *SKIPPED, *CLAIMS, *REFUSED} - {Tag.CUSTOM_ATTRIBUTE}}
_NUMBERS = (Type.INTEGER, Type.LONG, Type.ENUMERATION)
_ANY_NUMBER = (Tag.OBJECT_TYPE, Tag.CRYPTOGRAPHIC_ALGORITHM, Tag.CRYPTOGRAPHIC_LENGTH)
"""Release 0.1.0 took these in every type of number."""
_EMPTY_MEANS_NONE = (Tag.USAGE_LIMITS, Tag.KEY_FORMAT_TYPE)

Id = int | tuple[str, str]
"""Identifies an attribute: its tag, or its vendor and name. An unknown name of KMIP 1 has no vendor."""


def build_name(value: str, kind: int) -> Item:
    """Builds a Name attribute."""
    return structure(
        Tag.NAME, [Item(Tag.NAME_VALUE, Type.TEXT, value), Item(Tag.NAME_TYPE, Type.ENUMERATION, kind)]
    )


def build_link(kind: int, uid: str) -> Item:
    """Builds a Link attribute."""
    return structure(
        Tag.LINK, [Item(Tag.LINK_TYPE, Type.ENUMERATION, kind), Item(Tag.LINKED_OBJECT_IDENTIFIER, Type.TEXT, uid)]
    )


def build_custom(vendor: str, name: str, value: Item | None) -> Item:
    """Builds a custom attribute in the form of KMIP 2, where `x-disk` is the attribute `disk` of vendor `x`."""
    return structure(
        Tag.ATTRIBUTE,
        [Item(Tag.VENDOR_IDENTIFICATION, Type.TEXT, vendor), Item(Tag.ATTRIBUTE_NAME, Type.TEXT, name), value],
    )


def identify(item: Item) -> Id:
    """Returns which attribute an item in the form of KMIP 2 is."""
    return _read_name(item) if item.tag == Tag.ATTRIBUTE else item.tag


def is_custom(key: Id) -> bool:
    """Whether KMIP leaves the meaning of an attribute to its client."""
    return isinstance(key, tuple) or int(key) in EXTENSIONS


def is_metadata(key: Id) -> bool:
    """Whether an attribute only describes an object."""
    return is_custom(key) or (key in DEFINITIONS and DEFINITIONS[key].setter is Setter.METADATA)


def format_id(key: Id) -> str:
    """Returns the name of an attribute in KMIP 1."""
    return "-".join(filter(None, key)) if isinstance(key, tuple) else format_tag(key)


def group(items: Iterable[Item]) -> dict[Id, list[Item]]:
    """Collects the instances of each attribute."""
    groups: dict[Id, list[Item]] = {}
    for item in items:
        groups.setdefault(identify(item), []).append(item)
    return groups


def list_stored(record: KmipRecord, key: Id) -> list[Item]:
    """Returns the instances of an attribute that only describes an object. Raises Malformed."""
    tag = (Tag.ATTRIBUTE if isinstance(key, tuple) else key).to_bytes(3)
    name = key[1].encode() if isinstance(key, tuple) else b""
    items = (decode(stored) for stored in record.attributes if stored.startswith(tag) and name in stored)
    return [item for item in items if identify(item) == key]


def is_defined(key: Id, version: Version) -> bool:
    """Whether a version has the attribute. Clients fail on others."""
    if isinstance(key, tuple):
        return bool(key[0]) if version >= (2, 0) else key[0] in ("x", "X", "")
    if is_custom(key):
        return version >= (2, 0)
    if key == Tag.OPERATION_POLICY_NAME:
        return version < (2, 0)
    return key in DEFINITIONS and version >= DEFINITIONS[key].since


def build_fields(found: Mapping[Id, Sequence[Item]], version: Version) -> list[Item]:
    """Returns attributes as the fields of a response."""
    if version >= (2, 0):
        return [structure(Tag.ATTRIBUTES, [item for items in found.values() for item in items])]
    return [build_attribute(item, index) for items in found.values() for index, item in enumerate(items)]


def build_attribute(item: Item, index: int) -> Item:
    """Converts one instance to the form of KMIP 1."""
    value = item.get(Tag.ATTRIBUTE_VALUE) if item.tag == Tag.ATTRIBUTE else replace(item, tag=Tag.ATTRIBUTE_VALUE)
    position = Item(Tag.ATTRIBUTE_INDEX, Type.INTEGER, index) if index else None
    return structure(Tag.ATTRIBUTE, [build_reference(identify(item), (1, 0)), position, value])


def build_reference(key: Id, version: Version) -> Item:
    """Names an attribute in a response."""
    if version < (2, 0):
        return Item(Tag.ATTRIBUTE_NAME, Type.TEXT, format_id(key))
    if isinstance(key, tuple):
        return replace(build_custom(*key, None), tag=Tag.ATTRIBUTE_REFERENCE)
    return Item(Tag.ATTRIBUTE_REFERENCE, Type.ENUMERATION, key)


def parse_references(payload: Item) -> list[Id]:
    """The attributes that a request names."""
    names = [structure(Tag.ATTRIBUTE_REFERENCE, [name]) for name in payload.all(Tag.ATTRIBUTE_NAME) if name.value]
    references = (*names, *(each for each in payload.all(Tag.ATTRIBUTE_REFERENCE) if not is_empty(each)))
    check_count(references)
    return list(
        dict.fromkeys(each.value if each.kind is Type.ENUMERATION else _read_name(each) for each in references)
    )


def check_count(named: Sequence[Item]) -> None:
    """Raises InvalidField for more than MAX_NAMED attributes."""
    if len(named) > MAX_NAMED:
        raise InvalidField("attributes", f"are {len(named)}; an operation can name {MAX_NAMED}")


def parse(payload: Item, *, is_new: bool = False) -> Iterator[Item]:
    """Yields the attributes of a request, as `parse_container` does."""
    for field in payload.members():
        if field.tag == Tag.ATTRIBUTE:
            yield from parse_container(structure(Tag.ATTRIBUTES, [field]), is_new=is_new)
        elif field.tag in (Tag.ATTRIBUTES, Tag.TEMPLATE_ATTRIBUTE):
            yield from parse_container(field, is_new=is_new)


def parse_container(container: Item, *, is_new: bool = False) -> list[Item]:
    """Returns the attributes in a Template-Attribute of KMIP 1, or in its counterpart of KMIP 2.

    With `is_new`, it leaves out the attributes that have no effect on a new object. Raises InvalidField or
    Malformed.
    """
    if container.tag < Tag.ATTRIBUTES and container.get(Tag.NAME):
        raise InvalidField(format_tag(container.tag), "names a template, and there are none; give its attributes")
    return [validate(item) for item in container.members() if not (is_new and _is_inert(item))]


def _is_inert(item: Item) -> bool:
    value = item.get(Tag.ATTRIBUTE_VALUE) if item.tag == Tag.ATTRIBUTE else item
    if (key := identify(item)) in SKIPPED or value is None:
        return key in SKIPPED
    if key in REFUSED:
        return not value.value
    return is_empty(value) and not is_custom(key) and (key not in DEFINITIONS or key in _EMPTY_MEANS_NONE)


def validate(item: Item) -> Item:
    """Returns an attribute of any version in the form of KMIP 2. Raises InvalidField, Malformed."""
    if item.tag == Tag.ATTRIBUTE:
        key = _read_name(item)
        value = item.get(Tag.ATTRIBUTE_VALUE)
        if value is None:
            raise Malformed("an Attribute needs an Attribute Value")
        item = build_custom(*key, value) if isinstance(key, tuple) else replace(value, tag=key)
    if item.tag in _ANY_NUMBER and item.kind in _NUMBERS and 0 <= item.value < 2**31:
        item = replace(item, kind=DEFINITIONS[item.tag].kind)
    if item.tag in DEFINITIONS and item.kind is not (expected := DEFINITIONS[item.tag].kind):
        raise Malformed(f"{format_tag(item.tag)} has type {item.kind.name}, not {expected.name}")
    if item.tag == Tag.NAME:
        check_fields(NAME, item)
        kind = item.read(Tag.NAME_TYPE, Type.ENUMERATION) or TEXT_NAME
        if item.read(Tag.NAME_VALUE, Type.TEXT) is None or kind not in NAME_TYPES:
            raise Malformed("a Name needs a Name Value, and its Name Type must be text or URI")
    return item


def _read_name(item: Item) -> Id:
    """Reads which attribute an Attribute or an Attribute Reference names."""
    name: str = item.read(Tag.ATTRIBUTE_NAME, Type.TEXT, "")
    if vendor := item.read(Tag.VENDOR_IDENTIFICATION, Type.TEXT):
        return vendor, name
    if not name:
        raise Malformed("an attribute needs an Attribute Name")
    return (name[0], name[2:]) if name.startswith(("x-", "X-")) else _TAGS.get(name, ("", name))
