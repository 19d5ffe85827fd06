"""The forms of attributes in requests and responses. Pure.

KMIP 1 names them in text, inside `Attribute`; KMIP 2 uses their own tags, inside `Attributes`. Requests are
converted to the second form.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace

from qkms_node.api.convert.kmip_objects import KmipRecord
from qkms_node.errors import InvalidField
from qkms_node.frontends.kmip.attribute_table import DEFINITIONS, NAME
from qkms_node.frontends.kmip.fields import check_fields, format_tag
from qkms_node.frontends.kmip.names import NAME_TYPES, TEXT_NAME, Tag, Version
from qkms_node.frontends.kmip.ttlv import Item, Malformed, Type, decode, structure

MAX_NAMED = 512
"""Attributes that one operation asks or searches for."""
_TAGS = {format_tag(tag): tag for tag in Tag if tag not in (Tag.ATTRIBUTE, Tag.CUSTOM_ATTRIBUTE)}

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
        return version >= (2, 0) or key[0] == "x"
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
    names = [structure(Tag.ATTRIBUTE_REFERENCE, [name]) for name in payload.all(Tag.ATTRIBUTE_NAME)]
    references = (*names, *payload.all(Tag.ATTRIBUTE_REFERENCE))
    check_count(references)
    return list(
        dict.fromkeys(each.value if each.kind is Type.ENUMERATION else _read_name(each) for each in references)
    )


def check_count(named: Sequence[Item]) -> None:
    """Raises InvalidField for more than MAX_NAMED attributes."""
    if len(named) > MAX_NAMED:
        raise InvalidField("attributes", f"are {len(named)}; an operation can name {MAX_NAMED}")


def parse(payload: Item) -> Iterator[Item]:
    """Yields the attributes of a request. Raises InvalidField, Malformed."""
    for field in payload.members():
        if field.tag == Tag.ATTRIBUTE:
            yield validate(field)
        elif field.tag in (Tag.ATTRIBUTES, Tag.TEMPLATE_ATTRIBUTE):
            yield from parse_container(field)


def parse_container(container: Item) -> list[Item]:
    """Returns the attributes in a Template-Attribute of KMIP 1, or in its counterpart of KMIP 2."""
    if container.tag < Tag.ATTRIBUTES and container.get(Tag.NAME):
        raise InvalidField(format_tag(container.tag), "names a template, and there are none; give its attributes")
    return list(map(validate, container.members()))


def validate(item: Item) -> Item:
    """Returns an attribute of any version in the form of KMIP 2. Raises InvalidField, Malformed."""
    if item.tag == Tag.ATTRIBUTE:
        key, value = _read_name(item), item.get(Tag.ATTRIBUTE_VALUE)
        if value is None:
            raise Malformed("an Attribute needs an Attribute Value")
        item = build_custom(*key, value) if isinstance(key, tuple) else replace(value, tag=key)
    if item.tag in DEFINITIONS and item.kind is not (expected := DEFINITIONS[item.tag].kind):
        raise Malformed(f"{format_tag(item.tag)} has type {item.kind.name}, not {expected.name}")
    if item.tag == Tag.NAME:
        check_fields(NAME, item)
        kind = item.read(Tag.NAME_TYPE, Type.ENUMERATION, TEXT_NAME)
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
    return ("x", name[2:]) if name.startswith("x-") else _TAGS.get(name, ("", name))
