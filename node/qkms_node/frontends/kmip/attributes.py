"""Attributes of objects in requests and responses.

KMIP 1 names them in text, inside `Attribute`; KMIP 2 uses their own tags, inside `Attributes`. Requests are
converted to the second form.
"""

import hashlib
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace

from qkms_node.errors import InvalidField
from qkms_node.frontends.kmip.labels import ClientAttributes, build_custom
from qkms_node.frontends.kmip.names import (
    AES,
    ATTRIBUTE_NAMES,
    ATTRIBUTE_TYPES,
    METADATA_TYPES,
    NAME_TYPES,
    RAW,
    SHA_256,
    SYMMETRIC_KEY_OBJECT,
    TEXT_NAME,
    Tag,
    Version,
)
from qkms_node.frontends.kmip.objects import KEY_BYTES, ManagedObject
from qkms_node.frontends.kmip.ttlv import Item, Malformed, Type, structure

KEY_BITS = 8 * KEY_BYTES
_TEXT_OF = {tag: text for text, tag in ATTRIBUTE_NAMES.items()}
_SINCE: dict[int, Version] = {
    Tag.ALTERNATIVE_NAME: (1, 2),
    Tag.ORIGINAL_CREATION_DATE: (1, 2),
    Tag.COMMENT: (1, 4),
    Tag.DESCRIPTION: (1, 4),
}

Id = int | tuple[str, str]
"""Identifies an attribute: its tag, or its vendor and name. An unknown name of KMIP 1 has no vendor."""


def describe(one: ManagedObject) -> list[Item]:
    """All attributes of an object."""
    found = [
        Item(Tag.UNIQUE_IDENTIFIER, Type.TEXT, one.uid),
        Item(Tag.OBJECT_TYPE, Type.ENUMERATION, SYMMETRIC_KEY_OBJECT),
        Item(Tag.CRYPTOGRAPHIC_ALGORITHM, Type.ENUMERATION, AES),
        Item(Tag.CRYPTOGRAPHIC_LENGTH, Type.INTEGER, KEY_BITS),
        Item(Tag.CRYPTOGRAPHIC_USAGE_MASK, Type.INTEGER, one.given.usage),
        Item(Tag.STATE, Type.ENUMERATION, int(one.state)),
        Item(Tag.INITIAL_DATE, Type.TIME, one.initial_ms // 1000),
        Item(Tag.LAST_CHANGE_DATE, Type.TIME, one.changed_s),
    ]
    if one.given.name:
        found.append(build_name(one.given.name, one.given.name_type))
    dates = {
        Tag.ACTIVATION_DATE: one.given.activated_s,
        Tag.DEACTIVATION_DATE: one.deactivated_s,
        Tag.COMPROMISE_DATE: one.compromised_s,
    }
    found += [Item(tag, Type.TIME, time_s) for tag, time_s in dates.items() if time_s]
    return [*found, *one.given.metadata]


def build_name(value: str, kind: int) -> Item:
    """Builds a Name attribute."""
    return structure(
        Tag.NAME, [Item(Tag.NAME_VALUE, Type.TEXT, value), Item(Tag.NAME_TYPE, Type.ENUMERATION, kind)]
    )


def digest(material: bytes) -> Item:
    """The attribute that lets a client recognise a key."""
    return structure(
        Tag.DIGEST,
        [
            Item(Tag.HASHING_ALGORITHM, Type.ENUMERATION, SHA_256),
            Item(Tag.DIGEST_VALUE, Type.BYTES, hashlib.sha256(material).digest()),
            Item(Tag.KEY_FORMAT_TYPE, Type.ENUMERATION, RAW),
        ],
    )


def group(items: Iterable[Item]) -> dict[Id, list[Item]]:
    """Collects the instances of each attribute."""
    groups: dict[Id, list[Item]] = {}
    for item in items:
        groups.setdefault(_identify(item) if item.tag == Tag.ATTRIBUTE else item.tag, []).append(item)
    return groups


def is_metadata(key: Id) -> bool:
    """Whether an attribute is stored as a client sets it. The vendor `y` is reserved for servers."""
    return key[0] not in ("", "y") if isinstance(key, tuple) else key in METADATA_TYPES


def select(found: Iterable[Item], asked: Sequence[Id], version: Version) -> list[Item]:
    """The attributes that a caller asked for, or all, in the form of its version."""
    groups = _group_for(version, found)
    chosen = [(key, *instance) for key in asked or groups for instance in enumerate(groups.get(key, ()))]
    if version >= (2, 0):
        return [structure(Tag.ATTRIBUTES, [item for _, _, item in chosen])]
    return [
        structure(
            Tag.ATTRIBUTE,
            [
                _build_reference(key, version),
                Item(Tag.ATTRIBUTE_INDEX, Type.INTEGER, index) if index else None,
                item.get(Tag.ATTRIBUTE_VALUE)
                if isinstance(key, tuple)
                else replace(item, tag=Tag.ATTRIBUTE_VALUE),
            ],
        )
        for key, index, item in chosen
    ]


def list_references(found: Iterable[Item], version: Version) -> list[Item]:
    """Names the attributes for GetAttributeList."""
    return [_build_reference(key, version) for key in _group_for(version, found)]


def parse_references(payload: Item) -> list[Id]:
    """The attributes that GetAttributes names."""
    names = [structure(Tag.ATTRIBUTE_REFERENCE, [name]) for name in payload.all(Tag.ATTRIBUTE_NAME)]
    references = (*names, *payload.all(Tag.ATTRIBUTE_REFERENCE))
    return list(
        dict.fromkeys(each.value if each.kind is Type.ENUMERATION else _identify(each) for each in references)
    )


def parse_client_attributes(payload: Item, inherited: ClientAttributes | None = None) -> ClientAttributes:
    """Parses the attributes of the object that a request creates. Raises InvalidField, Malformed."""
    given, items = inherited or ClientAttributes(), list(dict.fromkeys(parse(payload)))
    if sum(item.tag == Tag.NAME for item in items) > 1:
        raise InvalidField("name", "is given more than once; use Alternative Name for further names")
    for item in items:
        match item.tag:
            case Tag.NAME:
                kind = item.read(Tag.NAME_TYPE, Type.ENUMERATION, TEXT_NAME)
                given = replace(given, name=item.read(Tag.NAME_VALUE, Type.TEXT), name_type=kind)
            case Tag.CRYPTOGRAPHIC_USAGE_MASK:
                given = replace(given, usage=item.value)
            case Tag.ACTIVATION_DATE:
                given = replace(given, activated_s=item.value)
            case Tag.CRYPTOGRAPHIC_ALGORITHM if item.value != AES:
                raise InvalidField("cryptographic algorithm", "must be AES")
            case Tag.CRYPTOGRAPHIC_LENGTH if item.value != KEY_BITS:
                raise InvalidField("cryptographic length", f"must be {KEY_BITS}")
            case Tag.OBJECT_TYPE if item.value != SYMMETRIC_KEY_OBJECT:
                raise InvalidField("object type", "must be a symmetric key")
    merged = group(given.metadata) | group(items)
    return replace(given, metadata=tuple(item for key in filter(is_metadata, merged) for item in merged[key]))


def parse(payload: Item) -> Iterator[Item]:
    """Yields the attributes of a request. Raises InvalidField, Malformed."""
    for field in payload.members():
        if field.tag == Tag.ATTRIBUTE:
            yield validate(field)
        elif field.tag == Tag.TEMPLATE_ATTRIBUTE and field.get(Tag.NAME):
            raise InvalidField("template attribute", "names a template, and there are none; give its attributes")
        elif field.tag in (Tag.ATTRIBUTES, Tag.TEMPLATE_ATTRIBUTE):
            yield from map(validate, field.members())


def validate(item: Item) -> Item:
    """Returns an attribute of any version in the form of KMIP 2. Raises Malformed."""
    if item.tag == Tag.ATTRIBUTE:
        key, value = _identify(item), item.get(Tag.ATTRIBUTE_VALUE)
        if value is None:
            raise Malformed("an Attribute needs an Attribute Value")
        item = build_custom(*key, value) if isinstance(key, tuple) else replace(value, tag=key)
    expected = ATTRIBUTE_TYPES.get(item.tag, item.kind)
    if item.kind is not expected:
        raise Malformed(f"{_TEXT_OF[item.tag]} has type {item.kind.name}, not {expected.name}")
    if item.tag == Tag.NAME and (
        item.read(Tag.NAME_VALUE, Type.TEXT) is None
        or item.read(Tag.NAME_TYPE, Type.ENUMERATION, TEXT_NAME) not in NAME_TYPES
    ):
        raise Malformed("a Name needs a Name Value, and its Name Type must be text or URI")
    return item


def _identify(item: Item) -> Id:
    """Reads which attribute an Attribute or an Attribute Reference names."""
    name: str = item.read(Tag.ATTRIBUTE_NAME, Type.TEXT, "")
    if not name:
        raise Malformed("an attribute needs an Attribute Name")
    if vendor := item.read(Tag.VENDOR_IDENTIFICATION, Type.TEXT):
        return vendor, name
    return ("x", name[2:]) if name.startswith("x-") else ATTRIBUTE_NAMES.get(name, ("", name))


def _group_for(version: Version, items: Iterable[Item]) -> dict[Id, list[Item]]:
    """Like `group`, without the attributes that this version does not define: clients fail on them."""
    groups = group(items)
    if version >= (2, 0):
        return {key: groups[key] for key in groups if key != Tag.OPERATION_POLICY_NAME}
    return {
        key: groups[key]
        for key in groups
        if (key[0] == "x" if isinstance(key, tuple) else version >= _SINCE.get(key, version))
    }


def _build_reference(key: Id, version: Version) -> Item:
    if version < (2, 0):
        return Item(Tag.ATTRIBUTE_NAME, Type.TEXT, "-".join(key) if isinstance(key, tuple) else _TEXT_OF[key])
    if isinstance(key, tuple):
        return replace(build_custom(*key, None), tag=Tag.ATTRIBUTE_REFERENCE)
    return Item(Tag.ATTRIBUTE_REFERENCE, Type.ENUMERATION, key)
