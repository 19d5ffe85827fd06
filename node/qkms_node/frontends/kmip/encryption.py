"""Encrypt and Decrypt."""

from qkms_node.api.handlers.kmip import Data
from qkms_node.errors import InvalidField
from qkms_node.frontends.kmip.names import GCM, Operation, Tag
from qkms_node.frontends.kmip.operations import Payload, Request, build_uid, serve
from qkms_node.frontends.kmip.ttlv import Item, Type

_DATA = (
    Tag.DATA,
    Tag.AUTHENTICATED_ENCRYPTION_ADDITIONAL_DATA,
    Tag.IV_COUNTER_NONCE,
    Tag.AUTHENTICATED_ENCRYPTION_TAG,
)


@serve(Operation.ENCRYPT, Tag.UNIQUE_IDENTIFIER, Tag.CRYPTOGRAPHIC_PARAMETERS, *_DATA[:-1])
async def encrypt(request: Request) -> Payload:
    """Encrypts with AES-GCM."""
    objects = request.objects
    encrypted = await objects.call(request.caller, objects.api.kmip.encrypt, _read_data(request))
    return [
        build_uid(request.uid),
        Item(Tag.DATA, Type.BYTES, encrypted.data),
        Item(Tag.IV_COUNTER_NONCE, Type.BYTES, encrypted.nonce),
        Item(Tag.AUTHENTICATED_ENCRYPTION_TAG, Type.BYTES, encrypted.tag),
    ]


@serve(Operation.DECRYPT, Tag.UNIQUE_IDENTIFIER, Tag.CRYPTOGRAPHIC_PARAMETERS, *_DATA)
async def decrypt(request: Request) -> Payload:
    """Decrypts with AES-GCM."""
    objects = request.objects
    plaintext = await objects.call(request.caller, objects.api.kmip.decrypt, _read_data(request))
    return [build_uid(request.uid), Item(Tag.DATA, Type.BYTES, plaintext)]


def _read_data(request: Request) -> Data:
    parameters = request.payload.get(Tag.CRYPTOGRAPHIC_PARAMETERS)
    if parameters is not None and parameters.read(Tag.BLOCK_CIPHER_MODE, Type.ENUMERATION, GCM) != GCM:
        raise InvalidField("block cipher mode", "must be GCM")
    return Data(f"keys/{request.uid}", *(request.payload.read(tag, Type.BYTES, b"") for tag in _DATA))


OPERATIONS = (encrypt, decrypt)
STRUCTURES = ()
