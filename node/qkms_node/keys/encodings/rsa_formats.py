"""Converts RSA keys between PKCS #1 (RFC 8017, A.1) and the forms that the cluster stores.

Those are PKCS #8 for a private key, and SubjectPublicKeyInfo for a public one. Both contain the PKCS #1 structure.
"""

from cryptography.hazmat.primitives.asymmetric.rsa import RSAPrivateKey, RSAPublicKey, RSAPublicNumbers
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    PublicFormat,
    load_der_private_key,
    load_der_public_key,
)

from qkms.crypto.unreadable import UNREADABLE
from qkms_node.keys.encodings import identifiers
from qkms_node.keys.encodings.pkcs8 import PrivateKeyInfo, subject_public_key
from qkms_node.keys.errors import MaterialRejected
from qkms_node.keys.secret import MAX_MATERIAL_BYTES

BITS = (2048, 3072, 4096)
EXPONENTS = range(65537, 2**64, 2)
"""The accepted public exponents. FIPS 186-5 sets the lower bound, and OpenSSL the upper one."""


def convert_private_to_pkcs8(pkcs1: bytes) -> bytes:
    """Returns a PKCS #1 private key as PKCS #8, without validating it. The result is secret.

    Raises MaterialRejected if the key is too long to store.
    """
    if len(pkcs1) > MAX_MATERIAL_BYTES:
        raise MaterialRejected(f"it has {len(pkcs1)} bytes; the limit is {MAX_MATERIAL_BYTES}")
    return PrivateKeyInfo(identifiers.RSA, pkcs1).to_bytes()


def convert_private_to_pkcs1(pkcs8: bytes) -> bytes:
    """Returns the PKCS #1 private key inside a PKCS #8 structure. The result is secret."""
    return PrivateKeyInfo.from_bytes(pkcs8).private


def convert_public_to_pkcs1(spki: bytes) -> bytes:
    """The inverse of `read_public`."""
    return subject_public_key(spki)


def measure_private(pkcs8: bytes) -> int:
    """Returns the bits of the modulus; only an import validates the key. Raises MaterialRejected."""
    try:
        key = load_der_private_key(pkcs8, None, unsafe_skip_rsa_key_validation=True)
    except UNREADABLE:
        key = None
    if not isinstance(key, RSAPrivateKey):
        raise MaterialRejected("it is no unencrypted RSA private key in this format")
    return _check_bits(key.key_size)


def read_public(der: bytes) -> tuple[bytes, int]:
    """Returns SubjectPublicKeyInfo and the bits of the modulus; also reads PKCS #1. Raises MaterialRejected."""
    try:
        key = load_der_public_key(der)
    except UNREADABLE:
        key = None
    if not isinstance(key, RSAPublicKey):
        raise MaterialRejected("it is no RSA public key in DER")
    numbers = key.public_numbers()
    return build_public(numbers.n, numbers.e)


def build_public(modulus: int, exponent: int) -> tuple[bytes, int]:
    """Like `read_public`, from the numbers."""
    bits = _check_bits(modulus.bit_length())
    if modulus < 0 or modulus % 2 == 0 or exponent not in EXPONENTS:
        raise MaterialRejected(f"its modulus and exponent must be odd, the exponent from {EXPONENTS[0]} to 2^64")
    key = RSAPublicNumbers(exponent, modulus).public_key()
    return key.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo), bits


def _check_bits(bits: int) -> int:
    if bits not in BITS:
        raise MaterialRejected(f"its RSA modulus has {bits} bits, not one of {', '.join(map(str, BITS))}")
    return bits
