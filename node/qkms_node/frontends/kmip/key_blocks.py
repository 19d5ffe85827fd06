"""Register and Get: the operations that carry an object's material."""

import time

from msgspec.structs import replace

from qkms_node.api.convert.kmip_objects import Shape
from qkms_node.errors import InvalidField
from qkms_node.frontends.kmip import attributes, key_formats, wrapping
from qkms_node.frontends.kmip.description import describe
from qkms_node.frontends.kmip.enumerations import ObjectType, Operation, Reason
from qkms_node.frontends.kmip.fields import Failure, check_fields, declare, format_name, format_tag, is_empty
from qkms_node.frontends.kmip.new_records import STORAGE_NOTE, build_record, check_storage, was_registered_wrapped
from qkms_node.frontends.kmip.operations import Payload, Request, build_uid, serve
from qkms_node.frontends.kmip.tags import Tag
from qkms_node.frontends.kmip.templates import read_value
from qkms_node.frontends.kmip.ttlv import Item, Type, structure

OBJECT_TYPES = (
    *(ObjectType.SYMMETRIC_KEY, ObjectType.PUBLIC_KEY, ObjectType.PRIVATE_KEY),
    *(ObjectType.SECRET_DATA, ObjectType.OPAQUE_OBJECT),
)
_TAGS: dict[int, Tag] = {kind: Tag[kind.name] for kind in OBJECT_TYPES}
_OBJECTS = {
    **{tag: declare(format_tag(tag), Tag.KEY_BLOCK) for tag in _TAGS.values()},
    Tag.SECRET_DATA: declare("Secret Data", Tag.SECRET_DATA_TYPE, Tag.KEY_BLOCK),
    Tag.OPAQUE_OBJECT: declare("Opaque Object", Tag.OPAQUE_DATA_TYPE, Tag.OPAQUE_DATA_VALUE),
}
_COMPRESSION = {Tag.KEY_COMPRESSION_TYPE: "has no effect: it applies to elliptic curves only"}
_KEY_BLOCK = declare(
    "Key Block",
    *(Tag.KEY_FORMAT_TYPE, Tag.KEY_VALUE, Tag.CRYPTOGRAPHIC_ALGORITHM, Tag.CRYPTOGRAPHIC_LENGTH),
    *(Tag.KEY_WRAPPING_DATA, Tag.KEY_COMPRESSION_TYPE),
    notes={
        **_COMPRESSION,
        Tag.KEY_FORMAT_TYPE: "Raw, Opaque, Transparent Symmetric Key; for RSA, PKCS #1, PKCS #8 and X.509",
        Tag.KEY_VALUE: "up to 4,095 bytes of material; without it, Register stores only the attributes",
    },
)
_KEY_VALUE = declare("Key Value", Tag.KEY_MATERIAL, Tag.ATTRIBUTE, Tag.ATTRIBUTES)
_UNSUPPORTED = (Tag.CERTIFICATE, Tag.CERTIFICATE_REQUEST, Tag.PGP_KEY, Tag.SPLIT_KEY, Tag.TEMPLATE)
_NOT_WRAPPED = 1
_AS_REGISTERED = 2
_PLACEHOLDER = b"no Key Value"


@serve(
    Operation.REGISTER,
    *(Tag.OBJECT_TYPE, Tag.TEMPLATE_ATTRIBUTE, Tag.ATTRIBUTES, *_TAGS.values()),
    Tag.PROTECTION_STORAGE_MASKS,
    refused=dict.fromkeys(_UNSUPPORTED, "is not supported: register it as Secret Data or an Opaque Object"),
    notes={Tag.PROTECTION_STORAGE_MASKS: STORAGE_NOTE},
)
async def register(request: Request) -> Payload:
    """Imports an object."""
    payload = request.payload
    items = list(attributes.parse(request.payload, is_new=True))
    check_storage(payload, Tag.PROTECTION_STORAGE_MASKS)
    object_type = payload.read(Tag.OBJECT_TYPE, Type.ENUMERATION)
    if object_type not in _TAGS:
        raise InvalidField("Object Type", f"must be one of {', '.join(map(format_name, OBJECT_TYPES))}")
    given = [one for one in payload.members() if one.tag in _OBJECTS and not is_empty(one)]
    if [one.tag for one in given] != [_TAGS[object_type]]:
        raise InvalidField(format_tag(_TAGS[object_type]), "must be the one object of the request")
    check_fields(_OBJECTS[_TAGS[object_type]], given[0])
    wrapped = None
    if object_type == ObjectType.OPAQUE_OBJECT:
        data_type = _require(given[0], Tag.OPAQUE_DATA_TYPE, Type.ENUMERATION).value
        shape = Shape(object_type, data_type=data_type)
        algorithm = key_formats.STORED
        material = _require(given[0], Tag.OPAQUE_DATA_VALUE, Type.BYTES).value
    else:
        block = _require(given[0], Tag.KEY_BLOCK, Type.STRUCTURE)
        check_fields(_KEY_BLOCK, block)
        wrapped = next((each for each in block.all(Tag.KEY_WRAPPING_DATA) if not is_empty(each)), None)
        if not block.get(Tag.KEY_VALUE) and not wrapped:
            return await _register_attributes(request, _read_shape(object_type, given[0], block, items), items)
        value = await _read_key_value(request, block, wrapped)
        items += attributes.parse(value, is_new=True)
        claimed = _read_shape(object_type, given[0], block, items)
        shape, algorithm, material = key_formats.parse_material(claimed, _require(value, Tag.KEY_MATERIAL))
        shape = replace(
            shape, key_format=key_formats.choose_format(shape, read_value(items, Tag.KEY_FORMAT_TYPE, 0))
        )
    record = build_record(shape, items, was_wrapped=wrapped is not None)
    return [build_uid(await request.objects.create(request.caller, algorithm, record, material=material))]


@serve(
    Operation.GET,
    *(Tag.UNIQUE_IDENTIFIER, Tag.KEY_FORMAT_TYPE, Tag.KEY_WRAP_TYPE, Tag.KEY_WRAPPING_SPECIFICATION),
    Tag.KEY_COMPRESSION_TYPE,
    notes={
        **_COMPRESSION,
        Tag.KEY_FORMAT_TYPE: "by default as registered; Raw or PKCS #1 for a key that the cluster has created",
        Tag.KEY_WRAP_TYPE: "Not Wrapped; As Registered, unless Register has unwrapped the key",
    },
)
async def get(request: Request) -> Payload:
    """Returns an object with its material."""
    objects = request.objects
    payload = request.payload
    uid = request.uid
    asked = payload.read(Tag.KEY_FORMAT_TYPE, Type.ENUMERATION, 0)
    specification = payload.get(Tag.KEY_WRAPPING_SPECIFICATION)
    how = specification and wrapping.parse_wrapping(wrapping.SPECIFICATION, specification)
    wrap_type = payload.read(Tag.KEY_WRAP_TYPE, Type.ENUMERATION)
    if wrap_type and (how or wrap_type not in (_NOT_WRAPPED, _AS_REGISTERED)):
        problem = "must be Not Wrapped or As Registered, without a Key Wrapping Specification"
        raise Failure(Reason.KEY_WRAP_TYPE_NOT_SUPPORTED, f"Key Wrap Type: {problem}")
    exported = await objects.material(request.caller, uid, wrapped=how is not None)
    shape = objects.peek(uid).shape
    if wrap_type == _AS_REGISTERED and was_registered_wrapped(objects.peek(uid)):
        problem = f"cannot be As Registered: Register has kept only the unwrapped form of {uid}"
        raise Failure(Reason.KEY_WRAP_TYPE_NOT_SUPPORTED, f"Key Wrap Type: {problem}")
    if shape.object_type == ObjectType.OPAQUE_OBJECT:
        if asked or how:
            raise InvalidField("Opaque Object", "has no Key Block, and so neither a format nor a wrapped form")
        members = [
            Item(Tag.OPAQUE_DATA_TYPE, Type.ENUMERATION, shape.data_type),
            Item(Tag.OPAQUE_DATA_VALUE, Type.BYTES, exported),
        ]
    else:
        key_format = key_formats.choose_format(shape, asked)
        value = None
        if exported:
            encoded = key_formats.encode_material(shape, exported, key_format)
            enclosed = await _list_enclosed_attributes(request, specification)
            value = structure(Tag.KEY_VALUE, [key_formats.build_material(encoded, key_format), *enclosed])
        if how:
            if value is None:
                raise Failure(Reason.KEY_VALUE_NOT_PRESENT, f"{uid} was registered without a Key Value to wrap")
            value = await wrapping.wrap(request, how, value)
        members = [_build_key_block(shape, key_format, value, how.data if how else None)]
        if shape.object_type == ObjectType.SECRET_DATA:
            members.insert(0, Item(Tag.SECRET_DATA_TYPE, Type.ENUMERATION, shape.data_type))
    await objects.mark_served(request.caller, uid)
    kind = Item(Tag.OBJECT_TYPE, Type.ENUMERATION, shape.object_type)
    return [kind, build_uid(uid), structure(_TAGS[shape.object_type], members)]


def _require(container: Item, tag: Tag, kind: Type | None = None) -> Item:
    if (item := container.get(tag)) is None:
        raise InvalidField(format_tag(tag), "is missing")
    container.read(tag, kind or item.kind)
    return item


async def _register_attributes(request: Request, shape: Shape, items: list[Item]) -> Payload:
    """Registers an object whose material is kept elsewhere."""
    if shape.object_type != ObjectType.SECRET_DATA and min(shape.algorithm, shape.bits) < 1:
        raise InvalidField("Key Value", "is missing; a key without it needs a Cryptographic Algorithm and Length")
    key_formats.choose_format(shape, 0)
    record = replace(build_record(shape, items), has_value=False)
    uid = await request.objects.create(request.caller, key_formats.STORED, record, material=_PLACEHOLDER)
    return [build_uid(uid)]


async def _read_key_value(request: Request, block: Item, data: Item | None) -> Item:
    value = _require(block, Tag.KEY_VALUE)
    if data:
        value = await wrapping.unwrap(request, wrapping.parse_wrapping(wrapping.DATA, data), value)
    check_fields(_KEY_VALUE, value)
    return value


def _read_shape(object_type: int, given: Item, block: Item, items: list[Item]) -> Shape:
    """Returns the object type, algorithm, length and format that a Register request claims.

    If the key block lacks the algorithm or the length, it is read from the attributes.
    """
    algorithm, bits = (
        block.read(tag, kind) or read_value(items, tag, 0)
        for tag, kind in (
            (Tag.CRYPTOGRAPHIC_ALGORITHM, Type.ENUMERATION),
            (Tag.CRYPTOGRAPHIC_LENGTH, Type.INTEGER),
        )
    )
    is_secret = object_type == ObjectType.SECRET_DATA
    data_type = _require(given, Tag.SECRET_DATA_TYPE, Type.ENUMERATION).value if is_secret else 0
    return Shape(
        object_type, algorithm, bits, _require(block, Tag.KEY_FORMAT_TYPE, Type.ENUMERATION).value, data_type
    )


async def _list_enclosed_attributes(request: Request, specification: Item | None) -> list[Item]:
    """The attributes that are to be wrapped with the key."""
    if specification is None or not specification.get(Tag.ATTRIBUTE_NAME):
        return []
    found = describe(await request.objects.read(request.caller, request.uid), time.time())
    asked = attributes.parse_references(specification)
    if missing := [key for key in asked if key not in found]:
        message = f"the object has no attribute {attributes.format_id(missing[0])} that could be wrapped with it"
        raise Failure(Reason.ATTRIBUTE_NOT_FOUND, message)
    return attributes.build_fields({key: found[key] for key in asked}, request.version)


def _build_key_block(shape: Shape, key_format: int, value: Item | None, data: Item | None) -> Item:
    return structure(
        Tag.KEY_BLOCK,
        [
            Item(Tag.KEY_FORMAT_TYPE, Type.ENUMERATION, key_format),
            value,
            Item(Tag.CRYPTOGRAPHIC_ALGORITHM, Type.ENUMERATION, shape.algorithm) if shape.algorithm else None,
            Item(Tag.CRYPTOGRAPHIC_LENGTH, Type.INTEGER, shape.bits) if shape.bits else None,
            data,
        ],
    )


OPERATIONS = (register, get)
STRUCTURES = (
    *(*_OBJECTS.values(), _KEY_BLOCK, _KEY_VALUE, key_formats.TRANSPARENT),
    *(wrapping.SPECIFICATION, wrapping.DATA, wrapping.KEY_INFORMATION),
)
