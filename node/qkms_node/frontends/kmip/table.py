"""The table of operations, and the two that describe the server: Query and Discover Versions."""

from collections.abc import Iterable
from functools import partial

from qkms_node.frontends.declarations import Declaration
from qkms_node.frontends.kmip import (
    attribute_operations,
    attribute_table,
    creation,
    encryption,
    key_blocks,
    key_pairs,
    lifecycle,
    locate,
    signing,
)
from qkms_node.frontends.kmip.description import UNSPECIFIED_RNG
from qkms_node.frontends.kmip.enumerations import QueryFunction
from qkms_node.frontends.kmip.names import Operation, Tag, Version
from qkms_node.frontends.kmip.operations import Payload, Request, Served, serve
from qkms_node.frontends.kmip.ttlv import Item, Type, structure
from qkms_node.release import RELEASE

VERSIONS = ((2, 1), (2, 0), (1, 4), (1, 3), (1, 2), (1, 1), (1, 0))
PROFILES = {(1, 3): (0x56, 0x5E, 0x60, 0x6C), (1, 4): (0x7A, 0x82, 0x84, 0x90)}
"""Baseline with TLS 1.2, Symmetric and Asymmetric Key Lifecycle, Opaque Managed Object Store."""

_VENDOR = f"qkms {RELEASE}"
_LACKING = (Tag.STREAMING_CAPABILITY, Tag.ASYNCHRONOUS_CAPABILITY, Tag.ATTESTATION_CAPABILITY)
_BATCHES = {Tag.BATCH_UNDO_CAPABILITY: False, Tag.BATCH_CONTINUE_CAPABILITY: True}
_LAST_OPERATION = {
    (1, 0): Operation.PUT,
    (1, 1): Operation.DISCOVER_VERSIONS,
    **dict.fromkeys(((1, 2), (1, 3)), Operation.JOIN_SPLIT_KEY),
    (1, 4): Operation.EXPORT,
}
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
    """Describes the server. It has no namespaces, extensions, attestation, validations or defaults to report."""
    asked = {item.value for item in request.payload.all(Tag.QUERY_FUNCTION) if item.kind is Type.ENUMERATION}
    lacking = [Item(tag, Type.BOOLEAN, False) for tag in _LACKING]
    batches = [Item(tag, Type.BOOLEAN, has) for tag, has in _BATCHES.items() if request.version >= (1, 4)]
    answers = {
        QueryFunction.OPERATIONS: _enumerate(Tag.OPERATION, filter(partial(_is_defined, request.version), SERVED)),
        QueryFunction.OBJECTS: _enumerate(Tag.OBJECT_TYPE, key_blocks.OBJECT_TYPES),
        QueryFunction.SERVER_INFORMATION: [
            Item(Tag.VENDOR_IDENTIFICATION, Type.TEXT, _VENDOR),
            structure(Tag.SERVER_INFORMATION, []),
        ],
    }
    if request.version >= (1, 3):
        answers |= {
            QueryFunction.RNGS: [structure(Tag.RNG_PARAMETERS, UNSPECIFIED_RNG)],
            QueryFunction.PROFILES: [
                structure(Tag.PROFILE_INFORMATION, [name])
                for name in _enumerate(Tag.PROFILE_NAME, PROFILES.get(request.version, ()))
            ],
            QueryFunction.CAPABILITIES: [structure(Tag.CAPABILITY_INFORMATION, [*lacking, *batches])],
        }
    return [item for function, items in answers.items() if function in asked for item in items]


def _enumerate(tag: Tag, values: Iterable[int]) -> list[Item]:
    return [Item(tag, Type.ENUMERATION, value) for value in values]


def _is_defined(numbers: Version, operation: int) -> bool:
    """Whether this version of KMIP defines the operation. Clients fail if Query lists one that it does not."""
    return operation <= _LAST_OPERATION.get(numbers, operation)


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
    *key_pairs.OPERATIONS,
    *encryption.OPERATIONS,
    *signing.OPERATIONS,
)
SERVED: dict[int, Served] = {one.number: one for one in sorted(_ALL, key=lambda one: one.number)}
STRUCTURES: tuple[Declaration, ...] = (
    *attribute_table.STRUCTURES,
    *lifecycle.STRUCTURES,
    *key_blocks.STRUCTURES,
    *encryption.STRUCTURES,
)
"""The declarations of structures inside payloads."""
