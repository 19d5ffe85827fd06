"""The encodings of private keys that predate PKCS #8, which Vault exports."""

from typing import Any

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    load_der_private_key,
)


def convert_to_traditional(pkcs8: bytes) -> bytes:
    """RSAPrivateKey (RFC 8017), ECPrivateKey (RFC 5915), or the seed and public key of Ed25519. Secret."""
    key: Any = load_der_private_key(pkcs8, None, unsafe_skip_rsa_key_validation=True)
    if isinstance(key, Ed25519PrivateKey):
        return key.private_bytes_raw() + key.public_key().public_bytes_raw()
    return bytes(key.private_bytes(Encoding.DER, PrivateFormat.TraditionalOpenSSL, NoEncryption()))
