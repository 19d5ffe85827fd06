"""Sign, MAC, their verification, and the operations without a key: Hash and RNG Retrieve."""

from functools import partial

from qkms.v1 import crypto_pb2
from qkms_node.api.convert.mechanisms import SignatureOptions
from qkms_node.api.handlers.kmip_crypto import Message
from qkms_node.errors import InvalidField
from qkms_node.frontends.kmip.encryption import INDICATORS, STREAMING, check_message
from qkms_node.frontends.kmip.enumerations import Operation
from qkms_node.frontends.kmip.fields import format_tag
from qkms_node.frontends.kmip.operations import Payload, Request, build_uid, serve
from qkms_node.frontends.kmip.parameters import choose_hash, choose_mac, choose_signature
from qkms_node.frontends.kmip.tags import Tag
from qkms_node.frontends.kmip.ttlv import Item, Type

_FIELDS = (Tag.UNIQUE_IDENTIFIER, Tag.CRYPTOGRAPHIC_PARAMETERS, Tag.DATA, *INDICATORS)
_VALID = 1
_INVALID = 2


@serve(Operation.SIGN, *_FIELDS, Tag.DIGESTED_DATA, refused=STREAMING)
async def sign(request: Request) -> Payload:
    """Signs with an RSA key."""
    objects = request.objects
    message = _read_signed(request)
    signature = await objects.call(request.caller, objects.api.kmip_crypto.sign, message)
    await objects.count_usage(request.caller, request.uid, "crypto.sign", len(message.data))
    return [build_uid(request.uid), Item(Tag.SIGNATURE_DATA, Type.BYTES, signature)]


@serve(Operation.SIGNATURE_VERIFY, *_FIELDS, Tag.DIGESTED_DATA, Tag.SIGNATURE_DATA, refused=STREAMING)
async def verify(request: Request) -> Payload:
    """Verifies a signature."""
    objects = request.objects
    message = _read_signed(request, _require(request, Tag.SIGNATURE_DATA))
    return _build_validity(request, await objects.call(request.caller, objects.api.kmip_crypto.verify, message))


@serve(Operation.MAC, *_FIELDS, refused=STREAMING)
async def mac(request: Request) -> Payload:
    """Computes an HMAC."""
    objects = request.objects
    message = _read_authenticated(request)
    made = await objects.call(request.caller, objects.api.kmip_crypto.mac, message)
    await objects.count_usage(request.caller, request.uid, "crypto.mac", len(message.data))
    return [build_uid(request.uid), Item(Tag.MAC_DATA, Type.BYTES, made)]


@serve(Operation.MAC_VERIFY, *_FIELDS, Tag.MAC_DATA, refused=STREAMING)
async def verify_mac(request: Request) -> Payload:
    """Verifies an HMAC."""
    objects = request.objects
    message = _read_authenticated(request, _require(request, Tag.MAC_DATA))
    return _build_validity(
        request, await objects.call(request.caller, objects.api.kmip_crypto.verify_mac, message)
    )


@serve(Operation.HASH, Tag.CRYPTOGRAPHIC_PARAMETERS, Tag.DATA, *INDICATORS, refused=STREAMING)
async def compute_hash(request: Request) -> Payload:
    """Hashes data."""
    asked = choose_hash(request.payload.get(Tag.CRYPTOGRAPHIC_PARAMETERS)), _require(request, Tag.DATA)
    objects = request.objects
    return [Item(Tag.DATA, Type.BYTES, await objects.call(request.caller, objects.api.kmip_crypto.hash, asked))]


@serve(Operation.RNG_RETRIEVE, Tag.DATA_LENGTH)
async def retrieve_random(request: Request) -> Payload:
    """Returns random bytes."""
    objects = request.objects
    length = request.payload.read(Tag.DATA_LENGTH, Type.INTEGER, 0)
    if length <= 0:
        raise InvalidField("Data Length", "must be positive")
    asked = crypto_pb2.RandomBytesRequest(length=length)
    response = await objects.call(request.caller, objects.api.crypto.RandomBytes, asked)
    return [Item(Tag.DATA, Type.BYTES, response.data)]


def _require(request: Request, tag: Tag) -> bytes:
    check_message(request.payload)
    value: bytes | None = request.payload.read(tag, Type.BYTES)
    if value is None:
        raise InvalidField(format_tag(tag), "is missing")
    return value


def _read_signed(request: Request, signature: bytes = b"") -> Message[SignatureOptions]:
    payload = request.payload
    digested = payload.get(Tag.DIGESTED_DATA) is not None
    if digested and payload.get(Tag.DATA):
        raise InvalidField("Digested Data", "replaces Data; send only one of them")
    choose = partial(choose_signature, payload.get(Tag.CRYPTOGRAPHIC_PARAMETERS), digested)
    data = _require(request, Tag.DIGESTED_DATA if digested else Tag.DATA)
    return Message(f"keys/{request.uid}", choose, data, signature)


def _read_authenticated(request: Request, given: bytes = b"") -> Message[str]:
    choose = partial(choose_mac, request.payload.get(Tag.CRYPTOGRAPHIC_PARAMETERS))
    return Message(f"keys/{request.uid}", choose, _require(request, Tag.DATA), given)


def _build_validity(request: Request, valid: bool) -> Payload:
    return [build_uid(request.uid), Item(Tag.VALIDITY_INDICATOR, Type.ENUMERATION, _VALID if valid else _INVALID)]


OPERATIONS = (sign, verify, mac, verify_mac, compute_hash, retrieve_random)
