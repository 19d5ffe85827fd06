"""The table of operations, and the two that describe the server: Query and Discover Versions."""

from importlib.metadata import version

from qkms_node.frontends.declarations import Declaration
from qkms_node.frontends.kmip import attribute_operations, creation, encryption, key_blocks, lifecycle, locate
from qkms_node.frontends.kmip.names import SYMMETRIC_KEY_OBJECT, Operation, Tag, Version
from qkms_node.frontends.kmip.operations import Payload, Request, Served, serve
from qkms_node.frontends.kmip.ttlv import Item, Type, structure

VERSIONS = ((2, 1), (2, 0), (1, 4), (1, 3), (1, 2), (1, 1), (1, 0))
_VERSION_TAGS = (Tag.PROTOCOL_VERSION_MAJOR, Tag.PROTOCOL_VERSION_MINOR)


def read_version(item: Item) -> Version:
    """Reads a Protocol Version."""
    major, minor = (item.read(tag, Type.INTEGER, 0) for tag in _VERSION_TAGS)
    return major, minor


def build_version(numbers: Version) -> Item:
    """Builds a Protocol Version."""
    members = [Item(tag, Type.INTEGER, number) for tag, number in zip(_VERSION_TAGS, numbers, strict=True)]
    return structure(Tag.PROTOCOL_VERSION, members)


@serve(Operation.QUERY, Tag.QUERY_FUNCTION)
async def query(request: Request) -> Payload:
    """Describes the server."""
    asked = {item.value for item in request.payload.all(Tag.QUERY_FUNCTION)}
    answer: Payload = []
    if 1 in asked:
        answer += [Item(Tag.OPERATION, Type.ENUMERATION, operation) for operation in SERVED]
    if 2 in asked:
        answer.append(Item(Tag.OBJECT_TYPE, Type.ENUMERATION, SYMMETRIC_KEY_OBJECT))
    if 3 in asked:
        answer.append(Item(Tag.VENDOR_IDENTIFICATION, Type.TEXT, f"qkms {version('qkms')}"))
    return answer


@serve(Operation.DISCOVER_VERSIONS, Tag.PROTOCOL_VERSION)
async def discover_versions(request: Request) -> Payload:
    """Lists the versions that both sides support, the newest first."""
    theirs = set(map(read_version, request.payload.all(Tag.PROTOCOL_VERSION)))
    return [build_version(each) for each in VERSIONS if not theirs or each in theirs]


_ALL = (
    *creation.OPERATIONS,
    *locate.OPERATIONS,
    *attribute_operations.OPERATIONS,
    *lifecycle.OPERATIONS,
    query,
    discover_versions,
    *key_blocks.OPERATIONS,
    *encryption.OPERATIONS,
)
SERVED: dict[int, Served] = {one.number: one for one in sorted(_ALL, key=lambda one: one.number)}
STRUCTURES: tuple[Declaration, ...] = (*key_blocks.STRUCTURES, *encryption.STRUCTURES)
"""The declarations of structures inside payloads."""
