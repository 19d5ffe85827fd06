"""Key blocks in requests and responses, and Get."""

from dataclasses import dataclass

from qkms_node.errors import InvalidField
from qkms_node.frontends.kmip.names import AES, RAW, SYMMETRIC_KEY_OBJECT, Operation, Tag
from qkms_node.frontends.kmip.operations import Payload, Request, build_uid, serve
from qkms_node.frontends.kmip.ttlv import Item, Type, structure


@dataclass(frozen=True, repr=False)
class KeyBlock:
    """Material in clear, as `keys.importing` reads it, and what its block says about it; 0 if it does not."""

    material: bytes
    algorithm: int
    length: int
    key_format: int
    attributes: tuple[Item, ...] = ()
    """Those in the Key Value."""


async def read_key_block(request: Request, object_type: int, block: Item) -> KeyBlock:
    """Reads the Key Block of Register."""
    value = block.get(Tag.KEY_VALUE)
    if block.get(Tag.KEY_WRAPPING_DATA):
        raise InvalidField("Key Wrapping Data", "is not supported: register the key in clear")
    if value is None or block.read(Tag.KEY_FORMAT_TYPE, Type.ENUMERATION) != RAW:
        raise InvalidField("Key Block", "must hold a key in the format Raw")
    return KeyBlock(
        value.read(Tag.KEY_MATERIAL, Type.BYTES, b""),
        block.read(Tag.CRYPTOGRAPHIC_ALGORITHM, Type.ENUMERATION, 0),
        block.read(Tag.CRYPTOGRAPHIC_LENGTH, Type.INTEGER, 0),
        RAW,
    )


@serve(Operation.GET, Tag.UNIQUE_IDENTIFIER, Tag.KEY_FORMAT_TYPE)
async def get(request: Request) -> Payload:
    """Returns an object with its material."""
    if request.payload.read(Tag.KEY_FORMAT_TYPE, Type.ENUMERATION, RAW) != RAW:
        raise InvalidField("Key Format Type", "must be Raw")
    material = await request.objects.material(request.caller, request.uid)
    block = structure(
        Tag.KEY_BLOCK,
        [
            Item(Tag.KEY_FORMAT_TYPE, Type.ENUMERATION, RAW),
            structure(Tag.KEY_VALUE, [Item(Tag.KEY_MATERIAL, Type.BYTES, material)]),
            Item(Tag.CRYPTOGRAPHIC_ALGORITHM, Type.ENUMERATION, AES),
            Item(Tag.CRYPTOGRAPHIC_LENGTH, Type.INTEGER, 8 * len(material)),
        ],
    )
    kind = Item(Tag.OBJECT_TYPE, Type.ENUMERATION, SYMMETRIC_KEY_OBJECT)
    return [kind, build_uid(request.uid), structure(Tag.SYMMETRIC_KEY, [block])]


OPERATIONS = (get,)
STRUCTURES = ()
