"""Create Key Pair. Each key of a pair is an object with its own state and attributes, and links to the other."""

from msgspec.structs import replace

from qkms_node.api.convert.kmip_objects import KmipRecord, Shape
from qkms_node.api.convert.mechanisms import RSA_BITS
from qkms_node.api.handlers.kmip_objects import Creation
from qkms_node.errors import InvalidField, QkmsError
from qkms_node.frontends.kmip import attributes
from qkms_node.frontends.kmip.enumerations import Algorithm, KeyFormat, LinkType, ObjectType, Operation
from qkms_node.frontends.kmip.key_formats import STORED
from qkms_node.frontends.kmip.new_records import STORAGE_NOTE, build_record, check_storage
from qkms_node.frontends.kmip.operations import Payload, Request, serve
from qkms_node.frontends.kmip.tags import Tag
from qkms_node.frontends.kmip.templates import read_value
from qkms_node.frontends.kmip.ttlv import Item, Type

_COMMON = (Tag.COMMON_TEMPLATE_ATTRIBUTE, Tag.COMMON_ATTRIBUTES)
_PRIVATE = (Tag.PRIVATE_KEY_TEMPLATE_ATTRIBUTE, Tag.PRIVATE_KEY_ATTRIBUTES)
_PUBLIC = (Tag.PUBLIC_KEY_TEMPLATE_ATTRIBUTE, Tag.PUBLIC_KEY_ATTRIBUTES)
_MASKS = (
    Tag.COMMON_PROTECTION_STORAGE_MASKS,
    Tag.PRIVATE_PROTECTION_STORAGE_MASKS,
    Tag.PUBLIC_PROTECTION_STORAGE_MASKS,
)


@serve(
    Operation.CREATE_KEY_PAIR,
    *(*_COMMON, *_PRIVATE, *_PUBLIC, *_MASKS),
    notes=dict.fromkeys(_MASKS, STORAGE_NOTE) | dict.fromkeys(_COMMON, "RSA with 2048, 3072 or 4096 bits"),
)
async def create_key_pair(request: Request) -> Payload:
    """Creates the private key, and registers its public key. If that fails, destroys the private key."""
    check_storage(request.payload, *_MASKS)
    objects = request.objects
    caller = request.caller
    private_uid = objects.choose_uid(caller)
    public_uid = objects.choose_uid(caller)
    private_link = attributes.build_link(LinkType.PRIVATE_KEY, private_uid)
    public_link = attributes.build_link(LinkType.PUBLIC_KEY, public_uid)
    private = _build_half(request.payload, ObjectType.PRIVATE_KEY, _PRIVATE, public_link)
    public = _build_half(request.payload, ObjectType.PUBLIC_KEY, _PUBLIC, private_link)
    if private.shape.bits != public.shape.bits:
        raise InvalidField("Cryptographic Length", "must be the same for both keys")
    creation = Creation(f"keys/{private_uid}", f"RSA_{private.shape.bits}", private, None, (public_uid, public))
    await objects.call(caller, objects.api.objects.create, creation)
    try:
        version = (await objects.find(caller, private_uid)).version
        assert version is not None
        await objects.create(caller, STORED, replace(public, of_new_pair=True), public_uid, version.public_key)
    except QkmsError as error:
        try:
            await objects.erase(caller, private_uid)
        except QkmsError:  # the caller may lack the permission
            message = f"{error.message}; the private key {private_uid} remains: have it destroyed, and retry"
            raise QkmsError(error.code, message) from None
        raise
    return [
        Item(Tag.PRIVATE_KEY_UNIQUE_IDENTIFIER, Type.TEXT, private_uid),
        Item(Tag.PUBLIC_KEY_UNIQUE_IDENTIFIER, Type.TEXT, public_uid),
    ]


def _build_half(payload: Item, object_type: ObjectType, own: tuple[Tag, ...], link: Item) -> KmipRecord:
    containers = [container for tag in (*_COMMON, *own) for container in payload.all(tag)]
    items = [item for container in containers for item in attributes.parse_container(container, is_new=True)]
    if read_value(items, Tag.CRYPTOGRAPHIC_ALGORITHM, 0) != Algorithm.RSA:
        raise InvalidField("Cryptographic Algorithm", "must be RSA")
    if (bits := read_value(items, Tag.CRYPTOGRAPHIC_LENGTH, 0)) not in RSA_BITS:
        raise InvalidField("Cryptographic Length", f"must be one of {', '.join(map(str, RSA_BITS))}")
    return build_record(Shape(*map(int, (object_type, Algorithm.RSA, bits, KeyFormat.PKCS_1))), [*items, link])


OPERATIONS = (create_key_pair,)
