"""Create, Register and ReKey."""

import time
from dataclasses import replace

from qkms_node.errors import InvalidField
from qkms_node.frontends.kmip import attributes
from qkms_node.frontends.kmip.key_blocks import read_key_block
from qkms_node.frontends.kmip.names import SYMMETRIC_KEY_OBJECT, Operation, Tag
from qkms_node.frontends.kmip.objects import KEY_BYTES
from qkms_node.frontends.kmip.operations import Payload, Request, build_uid, serve
from qkms_node.frontends.kmip.ttlv import Item, Type

_ATTRIBUTES = (Tag.TEMPLATE_ATTRIBUTE, Tag.ATTRIBUTES)


@serve(Operation.CREATE, Tag.OBJECT_TYPE, *_ATTRIBUTES)
async def create(request: Request) -> Payload:
    """Creates a key."""
    _require_symmetric(request.payload)
    uid = await request.objects.create(request.caller, attributes.parse_client_attributes(request.payload))
    return [Item(Tag.OBJECT_TYPE, Type.ENUMERATION, SYMMETRIC_KEY_OBJECT), build_uid(uid)]


@serve(Operation.REGISTER, Tag.OBJECT_TYPE, *_ATTRIBUTES, Tag.SYMMETRIC_KEY)
async def register(request: Request) -> Payload:
    """Imports a key."""
    _require_symmetric(request.payload)
    key = request.payload.get(Tag.SYMMETRIC_KEY)
    if key is None or (block := key.get(Tag.KEY_BLOCK)) is None:
        raise InvalidField("key block", "is missing")
    material = (await read_key_block(request, SYMMETRIC_KEY_OBJECT, block)).material
    if len(material) != KEY_BYTES:
        raise InvalidField("key material", f"must have {KEY_BYTES} bytes")
    given = attributes.parse_client_attributes(request.payload)
    return [build_uid(await request.objects.register(request.caller, material, given))]


@serve(Operation.REKEY, Tag.UNIQUE_IDENTIFIER, *_ATTRIBUTES)
async def rekey(request: Request) -> Payload:
    """Creates the successor of a key."""
    old = await request.objects.find(request.caller, request.uid)
    inherited = replace(old.given, activated_s=int(time.time()) if old.given.activated_s else 0)
    given = attributes.parse_client_attributes(request.payload, inherited)
    return [build_uid(await request.objects.create(request.caller, given, old.uid if old.given.name else ""))]


def _require_symmetric(payload: Item) -> None:
    if payload.read(Tag.OBJECT_TYPE, Type.ENUMERATION) != SYMMETRIC_KEY_OBJECT:
        raise InvalidField("object type", "must be a symmetric key")


OPERATIONS = (create, register, rekey)
