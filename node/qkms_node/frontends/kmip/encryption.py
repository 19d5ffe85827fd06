"""Encrypt and Decrypt."""

from functools import partial

from qkms_node.api.convert.mechanisms import Aes, Oaep
from qkms_node.api.handlers.kmip_crypto import Message
from qkms_node.errors import InvalidField
from qkms_node.frontends.kmip.enumerations import Operation
from qkms_node.frontends.kmip.fields import refuse_repeats
from qkms_node.frontends.kmip.operations import Payload, Request, build_uid, serve
from qkms_node.frontends.kmip.parameters import PARAMETERS, choose_cipher
from qkms_node.frontends.kmip.tags import Tag
from qkms_node.frontends.kmip.ttlv import Item, Type, structure

_ONE_PART = "send all data in one request, of up to 1 MiB"
STREAMING = {Tag.CORRELATION_VALUE: f"is not supported: {_ONE_PART}"}
INDICATORS = (Tag.INIT_INDICATOR, Tag.FINAL_INDICATOR)
_BYTES = (Tag.DATA, Tag.IV_COUNTER_NONCE, Tag.AUTHENTICATED_ENCRYPTION_ADDITIONAL_DATA)
_FIELDS = (
    Tag.UNIQUE_IDENTIFIER,
    Tag.CRYPTOGRAPHIC_PARAMETERS,
    *_BYTES,
    Tag.AUTHENTICATED_ENCRYPTION_TAG,
    *INDICATORS,
)


@serve(
    Operation.ENCRYPT,
    *_FIELDS,
    refused=STREAMING,
    notes={
        Tag.INIT_INDICATOR: "needs Final Indicator in the same request, in every operation",
        Tag.AUTHENTICATED_ENCRYPTION_TAG: "has no effect",
        Tag.IV_COUNTER_NONCE: "needs `crypto.decrypt` as well, like ECB",
        Tag.DATA: "before KMIP 1.4, which has a field for it, the tag of GCM follows the ciphertext, except with "
        "objects created before every node ran 0.2.0",
    },
)
async def encrypt(request: Request) -> Payload:
    """Encrypts with AES or RSA-OAEP."""
    objects = request.objects
    message = _read_message(request, decrypts=False)
    made = await objects.call(request.caller, objects.api.kmip_crypto.encrypt, message)
    await objects.count_usage(request.caller, request.uid, "crypto.encrypt", len(message.data))
    # Clients and nodes of earlier releases rely on the IV of GCM in each response, and on the field for the tag.
    iv = made.iv or (request.payload.read(Tag.IV_COUNTER_NONCE, Type.BYTES) if made.tag else b"")
    has_field = request.version >= (1, 4) or objects.peek(request.uid).restrictions.lenient
    data, tag = (made.data, made.tag) if has_field else (made.data + made.tag, b"")
    return [
        build_uid(request.uid),
        Item(Tag.DATA, Type.BYTES, data),
        Item(Tag.IV_COUNTER_NONCE, Type.BYTES, iv) if iv else None,
        Item(Tag.AUTHENTICATED_ENCRYPTION_TAG, Type.BYTES, tag) if tag else None,
    ]


@serve(
    Operation.DECRYPT,
    *_FIELDS,
    refused=STREAMING,
    notes={Tag.AUTHENTICATED_ENCRYPTION_TAG: "without it, GCM takes the tag from the end of Data"},
)
async def decrypt(request: Request) -> Payload:
    """The inverse of `encrypt`."""
    objects = request.objects
    message = _read_message(request, decrypts=True)
    plaintext = await objects.call(request.caller, objects.api.kmip_crypto.decrypt, message)
    return [build_uid(request.uid), Item(Tag.DATA, Type.BYTES, plaintext)]


def check_message(payload: Item) -> None:
    """Raises InvalidField unless a payload has one value for each field, and is not the start of a stream."""
    refuse_repeats(payload)
    if payload.read(Tag.INIT_INDICATOR, Type.BOOLEAN) and not payload.read(Tag.FINAL_INDICATOR, Type.BOOLEAN):
        raise InvalidField("Init Indicator", f"is not supported without Final Indicator: {_ONE_PART}")


def _read_message(request: Request, *, decrypts: bool) -> Message[Aes | Oaep]:
    payload = request.payload
    check_message(payload)
    if not decrypts:
        fields = [one for one in payload.members() if one.tag != Tag.AUTHENTICATED_ENCRYPTION_TAG]
        payload = structure(payload.tag, fields)
    data, _, _, tag = (payload.read(one, Type.BYTES, b"") for one in (*_BYTES, Tag.AUTHENTICATED_ENCRYPTION_TAG))
    return Message(f"keys/{request.uid}", partial(choose_cipher, payload, decrypts), data, tag)


OPERATIONS = (encrypt, decrypt)
STRUCTURES = (PARAMETERS,)
