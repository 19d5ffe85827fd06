"""Wraps key material to a public key for transport; used at both ends of import and export.

    RSA_OAEP_SHA256          RSAES-OAEP, SHA-256 and MGF1-SHA-256, no label (RFC 8017, 7.1)
    MLKEM768_AES_KWP         (ss, ct) = ML-KEM-768.Encaps(ek)                      (FIPS 203)
                             k = HKDF-Expand(ss, LP(label, purpose, SHA-256(LP(ek, ct))), 32)
                             wrapped = ct (1088) || AES-256-KWP(k, material)       (RFC 5649)
    RSA_OAEP_SHA256_AES_KWP  k = 32 random bytes
                             wrapped = RSA_OAEP_SHA256(k) || AES-256-KWP(k, material)

The third is CKM_RSA_AES_KEY_WRAP of PKCS #11, 6.1.9, in the same format as
RSA_AES_KEY_WRAP_SHA_256 of AWS KMS and RSA_OAEP_4096_SHA256_AES_256 of Google Cloud KMS. It
takes material of any length, in particular RSA keys.

`purpose` binds the wrapped material to its resource: material wrapped for one import cannot
be unwrapped for another import or an export. The RSA methods have no label, so that HSMs and
openssl can produce them; there, each wrapping key is used for one import only, except in Vault's
API. RSA does not resist quantum computers: material that is recorded today can be unwrapped with
one later.

`generate` and `wrap` generate randomness, because the library offers no other way. Unwrapped
material is a bytes object and cannot be wiped.
"""

import hashlib
from collections.abc import Mapping
from enum import IntEnum

from cryptography.hazmat.primitives.asymmetric import padding, rsa
from cryptography.hazmat.primitives.asymmetric.mlkem import MLKEM768PrivateKey, MLKEM768PublicKey
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA1, SHA224, SHA256, SHA384, SHA512, HashAlgorithm
from cryptography.hazmat.primitives.keywrap import (
    InvalidUnwrap,
    aes_key_unwrap_with_padding,
    aes_key_wrap_with_padding,
)
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    PublicFormat,
    load_der_private_key,
    load_der_public_key,
)

from qkms.crypto import labels
from qkms.crypto.hkdf import Octets, expand
from qkms.crypto.kem import MLKEM_CIPHERTEXT_BYTES, MLKEM_PUBLIC_BYTES
from qkms.crypto.unreadable import UNREADABLE
from qkms.errors import CryptoError, InvalidInput
from qkms.redacted import Redacted

MIN_RSA_BITS = 3072
MAX_RSA_BITS = 8192
_KEY_BYTES = 32
_SHA256 = SHA256()
OAEP_HASHES: Mapping[str, HashAlgorithm] = {
    "SHA1": SHA1(),  # noqa: S303  (Azure prescribes it; collisions do not matter in OAEP)
    "SHA224": SHA224(),
    "SHA256": _SHA256,
    "SHA384": SHA384(),
    "SHA512": SHA512(),
}
"""The hashes that others use in CKM_RSA_AES_KEY_WRAP."""


class WrappingRejected(CryptoError):
    """A public key cannot be used for wrapping, or wrapped material cannot be unwrapped with this key."""

    code = "WRAPPING_REJECTED"


class Method(IntEnum):
    """Wrapping methods; numbers are those of the protocol."""

    RSA_OAEP_SHA256 = 1
    MLKEM768_AES_KWP = 2
    RSA_OAEP_SHA256_AES_KWP = 3


RSA_BITS = {Method.RSA_OAEP_SHA256: 3072, Method.RSA_OAEP_SHA256_AES_KWP: 4096}
"""The size of generated wrapping keys; 4096 for the method that also imports RSA keys of 4096 bits."""


class WrappingPrivateKey(Redacted):
    """A private key that unwraps material; `public` is its public key in the encoding of the protocol."""

    def __init__(self, method: Method, key: rsa.RSAPrivateKey | MLKEM768PrivateKey) -> None:
        self._key = key
        self.method = method
        if isinstance(key, rsa.RSAPrivateKey):
            spki = key.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
            self.public = spki
        else:
            self.public = key.public_key().public_bytes_raw()

    @classmethod
    def generate(cls, method: Method) -> WrappingPrivateKey:
        """Generates a new key pair: ML-KEM-768, or RSA, which takes a second."""
        if method is Method.MLKEM768_AES_KWP:
            return cls(method, MLKEM768PrivateKey.generate())
        return cls(method, rsa.generate_private_key(public_exponent=65537, key_size=RSA_BITS[method]))

    @classmethod
    def from_bytes(cls, method: Method, data: bytes) -> WrappingPrivateKey:
        """The inverse of `to_bytes`, for trusted input only: skips the check of RSA numbers, which would take a
        tenth of a second. Raises WrappingRejected."""
        try:
            if method is Method.MLKEM768_AES_KWP:
                return cls(method, MLKEM768PrivateKey.from_seed_bytes(data))
            key = load_der_private_key(data, password=None, unsafe_skip_rsa_key_validation=True)
        except UNREADABLE:
            # Not chained: the library's message may quote the key.
            raise WrappingRejected(f"this is not a private key for {method.name}") from None
        if not isinstance(key, rsa.RSAPrivateKey):
            raise WrappingRejected("this is not an RSA private key")
        return cls(method, key)

    def to_bytes(self) -> bytes:
        """PKCS #8 DER for RSA; the ML-KEM seed d || z (64 bytes, FIPS 203). Secret."""
        if isinstance(self._key, rsa.RSAPrivateKey):
            return self._key.private_bytes(Encoding.DER, PrivateFormat.PKCS8, NoEncryption())
        return self._key.private_bytes_raw()

    def unwrap(self, wrapped: Octets, purpose: str, digest: HashAlgorithm = _SHA256) -> bytes:
        """Unwraps the material; `digest` is that of RSA-OAEP.

        Raises WrappingRejected without the exact reason, which would be an oracle.
        """
        wrapped = bytes(wrapped)
        try:
            if isinstance(self._key, rsa.RSAPrivateKey):
                return self._unwrap_rsa(self._key, wrapped, digest)
            ciphertext, encrypted = wrapped[:MLKEM_CIPHERTEXT_BYTES], wrapped[MLKEM_CIPHERTEXT_BYTES:]
            shared = self._key.decapsulate(ciphertext)
            return aes_key_unwrap_with_padding(_kwp_key(shared, purpose, self.public, ciphertext), encrypted)
        except ValueError, InvalidUnwrap:
            raise WrappingRejected(
                "the material cannot be unwrapped: it was wrapped to another key or purpose, or was altered"
            ) from None

    def _unwrap_rsa(self, key: rsa.RSAPrivateKey, wrapped: bytes, digest: HashAlgorithm) -> bytes:
        if self.method is Method.RSA_OAEP_SHA256:
            return key.decrypt(wrapped, _oaep(digest))
        size = key.key_size // 8
        kwp_key = key.decrypt(wrapped[:size], _oaep(digest))
        if len(kwp_key) != _KEY_BYTES:
            raise InvalidUnwrap
        return aes_key_unwrap_with_padding(kwp_key, wrapped[size:])


def wrap(method: Method, public: bytes, material: Octets, purpose: str) -> bytes:
    """Wraps `material` to a public key (RSA: DER SubjectPublicKeyInfo; ML-KEM: 1184 bytes) with fresh randomness.

    Raises WrappingRejected for an invalid key, InvalidInput for material that is empty or too long.
    """
    material = bytes(material)
    if not material:
        raise InvalidInput("there is no material to wrap")
    if method is Method.RSA_OAEP_SHA256_AES_KWP:
        return wrap_rsa_aes(load_rsa_public(public), material)
    if method is Method.RSA_OAEP_SHA256:
        key = load_rsa_public(public)
        room = key.key_size // 8 - 2 * SHA256.digest_size - 2
        if len(material) > room:
            raise InvalidInput(
                f"the material has {len(material)} bytes; the maximum for RSA-OAEP with this key is {room}; "
                f"{Method.RSA_OAEP_SHA256_AES_KWP.name} and {Method.MLKEM768_AES_KWP.name} take any length"
            )
        return encrypt_oaep(key, material)
    if len(public) != MLKEM_PUBLIC_BYTES:
        raise WrappingRejected(
            f"an ML-KEM-768 encapsulation key must have {MLKEM_PUBLIC_BYTES} bytes, not {len(public)}"
        )
    try:
        shared, ciphertext = MLKEM768PublicKey.from_public_bytes(public).encapsulate()
    except ValueError as error:
        raise WrappingRejected(
            "the ML-KEM-768 encapsulation key has a coefficient out of range (FIPS 203, 7.2)"
        ) from error
    return ciphertext + aes_key_wrap_with_padding(_kwp_key(shared, purpose, public, ciphertext), material)


def wrap_rsa_aes(key: rsa.RSAPublicKey, material: bytes, digest: HashAlgorithm = _SHA256) -> bytes:
    """CKM_RSA_AES_KEY_WRAP of PKCS #11. Raises WrappingRejected."""
    kwp_key = AESGCM.generate_key(8 * _KEY_BYTES)
    return encrypt_oaep(key, kwp_key, digest) + aes_key_wrap_with_padding(kwp_key, material)


def load_rsa_public(public: bytes, min_bits: int = MIN_RSA_BITS) -> rsa.RSAPublicKey:
    """Reads a SubjectPublicKeyInfo in DER. Raises WrappingRejected."""
    try:
        key = load_der_public_key(public)
    except UNREADABLE as error:
        raise WrappingRejected("the RSA public key is not a DER SubjectPublicKeyInfo") from error
    if not isinstance(key, rsa.RSAPublicKey) or not min_bits <= key.key_size <= MAX_RSA_BITS:
        raise WrappingRejected(f"the public key must be RSA of {min_bits} to {MAX_RSA_BITS} bits")
    return key


def encrypt_oaep(key: rsa.RSAPublicKey, data: bytes, digest: HashAlgorithm = _SHA256) -> bytes:
    """Encrypts data that fits into one RSA block. Raises WrappingRejected."""
    try:
        return key.encrypt(data, _oaep(digest))
    except ValueError:
        raise WrappingRejected("the RSA public key cannot encrypt: its modulus is invalid") from None


def _oaep(digest: HashAlgorithm) -> padding.OAEP:
    return padding.OAEP(mgf=padding.MGF1(digest), algorithm=digest, label=None)


def _kwp_key(shared: bytes, purpose: str, public: bytes, ciphertext: bytes) -> bytes:
    exchange = hashlib.sha256(labels.lp(public, ciphertext)).digest()
    return expand(shared, labels.lp(labels.MATERIAL_WRAP, purpose, exchange), 32)
