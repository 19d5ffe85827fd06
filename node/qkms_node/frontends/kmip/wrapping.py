"""Wraps the Key Value for Get, and unwraps that of Register, with another object."""

from dataclasses import dataclass
from functools import partial

from qkms_node.api.convert.mechanisms import Aes, Oaep
from qkms_node.api.handlers.kmip_crypto import Message
from qkms_node.errors import InvalidField, QkmsError
from qkms_node.frontends.declarations import Declaration
from qkms_node.frontends.kmip.enumerations import Reason
from qkms_node.frontends.kmip.fields import Failure, check_fields, declare
from qkms_node.frontends.kmip.operations import Request
from qkms_node.frontends.kmip.parameters import choose_wrapping
from qkms_node.frontends.kmip.tags import Tag
from qkms_node.frontends.kmip.ttlv import Item, Malformed, Type, decode, encode, structure

_ENCRYPT = 1
_NO_ENCODING = 1
_TTLV_ENCODING = 2
_FIELDS = (Tag.WRAPPING_METHOD, Tag.ENCRYPTION_KEY_INFORMATION, Tag.ENCODING_OPTION)
_NO_MAC = "is not supported: use the Wrapping Method Encrypt"

SPECIFICATION = declare(
    "Key Wrapping Specification",
    *_FIELDS,
    Tag.ATTRIBUTE_NAME,
    refused={Tag.MAC_SIGNATURE_KEY_INFORMATION: _NO_MAC},
    notes={
        Tag.WRAPPING_METHOD: "Encrypt",
        Tag.ENCODING_OPTION: "with No Encoding, the Key Value stays a structure around the wrapped Key Material, "
        "because PyKMIP reads no other form",
    },
)
DATA = declare(
    "Key Wrapping Data",
    *_FIELDS,
    refused={
        Tag.MAC_SIGNATURE_KEY_INFORMATION: _NO_MAC,
        Tag.MAC_SIGNATURE: _NO_MAC,
        Tag.IV_COUNTER_NONCE: "is not supported: wrap with NIST Key Wrap, AES Key Wrap Padding or RSA-OAEP",
    },
    notes={Tag.WRAPPING_METHOD: "Encrypt; Register unwraps the key, and keeps only the result"},
)
KEY_INFORMATION = declare(
    "Encryption Key Information",
    Tag.UNIQUE_IDENTIFIER,
    Tag.CRYPTOGRAPHIC_PARAMETERS,
    notes={Tag.CRYPTOGRAPHIC_PARAMETERS: "NIST Key Wrap (the default), AES Key Wrap Padding, or OAEP for RSA"},
)


@dataclass(frozen=True)
class Wrapping:
    """How a Key Value is wrapped.

    Attributes:
        is_bare: Whether only the bytes of the material are wrapped, instead of the encoded Key Value.
        data: The same settings as a Key Wrapping Data structure.
    """

    uid: str
    parameters: Item | None
    is_bare: bool
    data: Item


def parse_wrapping(declared: Declaration, item: Item) -> Wrapping:
    """Reads a SPECIFICATION or DATA."""
    check_fields(declared, item)
    if item.read(Tag.WRAPPING_METHOD, Type.ENUMERATION) != _ENCRYPT:
        raise InvalidField("Wrapping Method", "must be Encrypt")
    information = item.get(Tag.ENCRYPTION_KEY_INFORMATION)
    if information is None or not (uid := information.read(Tag.UNIQUE_IDENTIFIER, Type.TEXT)):
        raise InvalidField(KEY_INFORMATION.name, "must have the Unique Identifier of the wrapping key")
    check_fields(KEY_INFORMATION, information)
    encoding = item.read(Tag.ENCODING_OPTION, Type.ENUMERATION, _TTLV_ENCODING)
    if encoding != _TTLV_ENCODING and (encoding != _NO_ENCODING or item.get(Tag.ATTRIBUTE_NAME)):
        message = "Encoding Option: must be TTLV Encoding, or without attributes No Encoding"
        raise Failure(Reason.ENCODING_OPTION_ERROR, message)
    data = structure(Tag.KEY_WRAPPING_DATA, [item.get(tag) for tag in _FIELDS])
    return Wrapping(uid, information.get(Tag.CRYPTOGRAPHIC_PARAMETERS), encoding == _NO_ENCODING, data)


async def wrap(request: Request, wrapping: Wrapping, value: Item) -> Item:
    """Returns the wrapped form of a Key Value."""
    objects = request.objects
    material = value.members()[0]
    if wrapping.is_bare and material.kind is not Type.BYTES:
        raise Failure(Reason.ENCODING_OPTION_ERROR, "Encoding Option: a transparent key needs TTLV Encoding")
    message = _build_message(wrapping, material.value if wrapping.is_bare else encode(value))
    try:
        wrapped = (await objects.call(request.caller, objects.api.kmip_crypto.encrypt, message)).data
    except QkmsError as error:
        raise _blame_wrapping_key(error) from None
    await objects.count_usage(request.caller, wrapping.uid, "crypto.encrypt", len(message.data))
    if wrapping.is_bare:
        return structure(Tag.KEY_VALUE, [Item(Tag.KEY_MATERIAL, Type.BYTES, wrapped)])
    return Item(Tag.KEY_VALUE, Type.BYTES, wrapped)


async def unwrap(request: Request, wrapping: Wrapping, value: Item) -> Item:
    """The inverse of `wrap`; takes either form of a wrapped Key Value."""
    objects = request.objects
    is_enclosed = value.kind is Type.STRUCTURE and [one.tag for one in value.members()] == [Tag.KEY_MATERIAL]
    wrapped = value.members()[0] if is_enclosed else value
    if wrapped.kind is not Type.BYTES:
        raise InvalidField("Key Value", "must be a byte string if it is wrapped")
    message = _build_message(wrapping, wrapped.value)
    try:
        clear = await objects.call(request.caller, objects.api.kmip_crypto.decrypt, message)
    except QkmsError as error:
        raise _blame_wrapping_key(error) from None
    if wrapping.is_bare:
        return structure(Tag.KEY_VALUE, [Item(Tag.KEY_MATERIAL, Type.BYTES, clear)])
    try:
        unwrapped = decode(clear)
    except Malformed:  # its text could quote bytes of the key
        unwrapped = None
    if unwrapped is None or (unwrapped.tag, unwrapped.kind) != (Tag.KEY_VALUE, Type.STRUCTURE):
        raise Failure(
            Reason.ENCODING_OPTION_ERROR, "the unwrapped bytes are no Key Value in TTLV; try No Encoding"
        )
    return unwrapped


def _build_message(wrapping: Wrapping, data: bytes) -> Message[Aes | Oaep]:
    return Message(f"keys/{wrapping.uid}", partial(choose_wrapping, wrapping.parameters), data, is_key=True)


def _blame_wrapping_key(error: QkmsError) -> Exception:
    if error.code in ("KEY_NOT_FOUND", "KEY_DELETED", "VERSION_DESTROYED"):
        return Failure(Reason.WRAPPING_OBJECT_NOT_FOUND, f"the wrapping key: {error.message} ({error.code})")
    return error
