"""What KMIP's requests can choose: the parameters of mechanisms, and the formats of RSA keys."""

from qkms_node.errors import InvalidField
from qkms_node.keys.encodings import rsa_formats
from qkms_node.keys.encodings.forms import HmacSecret
from qkms_node.keys.errors import MaterialRejected
from qkms_node.keys.schemes.aes_modes import TAG_BYTES, Aes
from qkms_node.keys.schemes.aes_modes import Mode as AesMode
from qkms_node.keys.schemes.aes_modes import Padding as AesPadding
from qkms_node.keys.schemes.rsa import OAEP_HASHES, Oaep
from qkms_node.keys.schemes.scheme import PKCS1V15, PSS, SignatureOptions

__all__ = [
    "OAEP_HASHES",
    "PKCS1V15",
    "PSS",
    "TAG_BYTES",
    "Aes",
    "AesMode",
    "AesPadding",
    "Oaep",
    "SignatureOptions",
]

HMAC_KEY_SIZES = HmacSecret.SIZES
RSA_BITS = rsa_formats.BITS


def parse_rsa_key(field: str, data: bytes, *, is_private: bool, is_pkcs1: bool) -> tuple[bytes, int]:
    """Returns PKCS #8 or SubjectPublicKeyInfo, and the bits of the modulus. Raises InvalidField."""
    try:
        if is_private:
            pkcs8 = rsa_formats.convert_private_to_pkcs8(data) if is_pkcs1 else data
            return pkcs8, rsa_formats.measure_private(pkcs8)
        spki, bits = rsa_formats.read_public(data)
    except MaterialRejected as error:
        raise InvalidField(field, str(error)) from None
    if data != (rsa_formats.convert_public_to_pkcs1(spki) if is_pkcs1 else spki):
        raise InvalidField(field, "does not have the format that the request names")
    return spki, bits


def encode_pkcs1(key: bytes, *, is_private: bool) -> bytes:
    """The inverse of `parse_rsa_key`."""
    return rsa_formats.convert_private_to_pkcs1(key) if is_private else rsa_formats.convert_public_to_pkcs1(key)
