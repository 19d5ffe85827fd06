"""Writes KMIP requests as keyword arguments, named like their tags, with attributes in the form of KMIP 1."""

from enum import IntEnum

from qkms_node.frontends.kmip.enumerations import Algorithm, KeyFormat, ObjectType, Operation, Reason
from qkms_node.frontends.kmip.fields import format_tag
from qkms_node.frontends.kmip.tags import Tag
from qkms_node.frontends.kmip.ttlv import Item, Type, structure
from qkms_node.ledger.kmip.records import Usage

EVERY_USE = int(sum(Usage) & ~Usage.UNRESTRICTED)
TYPES = {bool: Type.BOOLEAN, int: Type.INTEGER, str: Type.TEXT, bytes: Type.BYTES}


class Number(int):
    """An enumeration that has no class of its own."""


class Date(int):
    """Seconds since 1970."""


def build(tag, value):
    if isinstance(value, dict):
        return structure(tag, fields(**value))
    if isinstance(value, Item):
        return Item(tag, value.kind, value.value)
    if isinstance(value, Usage):
        return Item(tag, Type.INTEGER, int(value))
    if isinstance(value, IntEnum | Number):
        return Item(tag, Type.ENUMERATION, value)
    return Item(tag, Type.TIME if isinstance(value, Date) else TYPES[type(value)], value)


def fields(**values):
    """A list repeats its field, and None leaves it out."""
    lists = {name: value if isinstance(value, list) else [value] for name, value in values.items()}
    return [build(Tag[name.upper()], one) for name, each in lists.items() for one in each if one is not None]


def listed(custom=(), **values):
    """A list for the field `attribute`."""
    if isinstance(values.get("name"), str):
        values["name"] = {"name_value": values["name"], "name_type": Number(1)}
    pairs = [(format_tag(item.tag), item) for item in fields(**values)] + list(dict(custom).items())
    return [{"attribute_name": name, "attribute_value": value} for name, value in pairs]


def template(custom=(), **values):
    return {"attribute": listed(custom, **values)}


def key_block(material, key_format=KeyFormat.RAW, algorithm=None, bits=None, **others):
    value = {"key_value": {"key_material": material}}
    described = {"cryptographic_algorithm": algorithm, "cryptographic_length": bits}
    return {"key_format_type": key_format, **value, **described, **others}


def find(item, tag):
    """The first item with this tag, at any depth."""
    if item.tag == tag:
        return item
    members = item.value if item.kind is Type.STRUCTURE else ()
    return next(filter(None, (find(member, tag) for member in members)), None)


def read(item, tag):
    found = find(item, tag)
    return None if found is None else found.value


class Session:
    """One client of a `kmip_node`; the options are those of its `send`."""

    def __init__(self, kmip, **options):
        self.kmip = kmip
        self.options = options

    def but(self, **options):
        return Session(self.kmip, **self.options | options)

    async def call(self, operation, uid=None, **values):
        return await self.kmip.call(operation, *fields(unique_identifier=uid, **values), **self.options)

    async def fail(self, operation, uid=None, **values):
        """Returns the reason and the message."""
        [item] = await self.kmip.send((operation, *fields(unique_identifier=uid, **values)), **self.options)
        assert item.get(Tag.RESULT_REASON), "the operation succeeded"
        return Reason(read(item, Tag.RESULT_REASON)), read(item, Tag.RESULT_MESSAGE)

    async def create(self, bits=256, custom=(), **attributes):
        given = template(custom, cryptographic_algorithm=Algorithm.AES, cryptographic_length=bits, **attributes)
        made = await self.call(Operation.CREATE, object_type=ObjectType.SYMMETRIC_KEY, template_attribute=given)
        return read(made, Tag.UNIQUE_IDENTIFIER)

    async def register(self, kind, content, custom=(), **attributes):
        made = await self.call(Operation.REGISTER, **registration(kind, content, custom, **attributes))
        return read(made, Tag.UNIQUE_IDENTIFIER)

    async def add_key(self, block, kind=ObjectType.SYMMETRIC_KEY, **attributes):
        """Registers an active key for every use."""
        defaults = {"activation_date": Date(1), "cryptographic_usage_mask": EVERY_USE}
        return await self.register(kind, {"key_block": block}, **defaults | attributes)

    async def get(self, uid, **values):
        return read(await self.call(Operation.GET, uid, **values), Tag.KEY_MATERIAL)

    async def locate(self, custom=(), maximum_items=None, **attributes):
        found = await self.call(
            Operation.LOCATE, maximum_items=maximum_items, attribute=listed(custom, **attributes)
        )
        return [item.value for item in found.all(Tag.UNIQUE_IDENTIFIER)]

    async def describe(self, uid, *names):
        found = await self.call(Operation.GET_ATTRIBUTES, uid, attribute_name=list(names))
        return {read(one, Tag.ATTRIBUTE_NAME): read(one, Tag.ATTRIBUTE_VALUE) for one in found.all(Tag.ATTRIBUTE)}


def registration(kind, content, custom=(), **attributes):
    return {"object_type": kind, "template_attribute": template(custom, **attributes), kind.name.lower(): content}
