"""Builds and reads the attributes of KMIP objects in tests."""

import time

from protocols.kmip_node import attribute, creation
from qkms_node.frontends.kmip.names import RAW, Operation, Tag
from qkms_node.frontends.kmip.ttlv import Item, Type, structure

V2 = (2, 1)
ACTIVE = attribute("Activation Date", 1, Type.TIME)


def date(name, from_now_s):
    return attribute(f"{name} Date", int(time.time()) + from_now_s, Type.TIME)


def usage(mask):
    return attribute("Cryptographic Usage Mask", int(mask), Type.INTEGER)


def flag(name, value):
    return attribute(name, value, Type.BOOLEAN)


def reference(name):
    return Item(Tag.ATTRIBUTE_NAME, Type.TEXT, name)


def because(code):
    return structure(Tag.REVOCATION_REASON, [Item(Tag.REVOCATION_REASON_CODE, Type.ENUMERATION, code)])


def registration(*attributes):
    value = structure(Tag.KEY_VALUE, [Item(Tag.KEY_MATERIAL, Type.BYTES, bytes(range(32)))])
    block = structure(Tag.KEY_BLOCK, [Item(Tag.KEY_FORMAT_TYPE, Type.ENUMERATION, RAW), value])
    return Operation.REGISTER, *creation(*attributes)[1:], structure(Tag.SYMMETRIC_KEY, [block])


async def read_values(kmip, uid, *names, **options):
    """The values of all instances of these attributes."""
    found = await kmip.call(Operation.GET_ATTRIBUTES, uid, *map(reference, names), **options)
    return [each.get(Tag.ATTRIBUTE_VALUE).value for each in found.all(Tag.ATTRIBUTE)]
