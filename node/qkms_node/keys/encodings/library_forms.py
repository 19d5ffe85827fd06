"""External encodings that the `cryptography` library reads and writes: PKCS #8 for elliptic curves and RSA."""

from typing import cast

from cryptography.hazmat.primitives.asymmetric.ec import EllipticCurvePrivateKey
from cryptography.hazmat.primitives.asymmetric.rsa import RSAPrivateKey
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    load_der_private_key,
)

from qkms.crypto.unreadable import UNREADABLE
from qkms_node.keys.encodings.forms import Pkcs8
from qkms_node.keys.encodings.pkcs8 import PrivateKeyInfo
from qkms_node.keys.encodings.rsa_soundness import check_rsa
from qkms_node.keys.encodings.spellings import named_curve, signing_rsa
from qkms_node.keys.errors import MaterialRejected
from qkms_node.keys.schemes.scheme import RandomBytes, Scheme


class ByLibrary(Pkcs8):
    """An algorithm whose material is itself PKCS #8, as written by the library."""

    def _private(self, material: bytes) -> bytes:
        return PrivateKeyInfo.from_bytes(material).private


class EllipticCurve(ByLibrary):
    """ECDSA on the curve that the identifier names."""

    def _usual(self, info: PrivateKeyInfo) -> PrivateKeyInfo:
        return named_curve(info)

    def _material(self, private: bytes, scheme: Scheme, random: RandomBytes) -> bytes:
        info = PrivateKeyInfo(self._identifier, private)
        try:
            key = cast(EllipticCurvePrivateKey, load_der_private_key(info.to_bytes(), None))
        except UNREADABLE:
            raise MaterialRejected(
                "its scalar is out of range, or its public key or curve does not match its private key"
            ) from None
        if key.private_numbers().private_value.bit_length() <= key.key_size // 2:
            raise MaterialRejected("its scalar is so short that it can be computed from the public key")
        return key.private_bytes(Encoding.DER, PrivateFormat.PKCS8, NoEncryption())


class Rsa(ByLibrary):
    """RSA with a modulus of `bits` bits."""

    def __init__(self, identifier: bytes, bits: int, *, any_exponent: bool = False) -> None:
        super().__init__(identifier)
        self._bits = bits
        self._any_exponent = any_exponent

    def _material(self, private: bytes, scheme: Scheme, random: RandomBytes) -> bytes:
        info = PrivateKeyInfo(self._identifier, private)
        try:
            key = load_der_private_key(info.to_bytes(), None, unsafe_skip_rsa_key_validation=True)
            numbers = cast(RSAPrivateKey, key).private_numbers()
        except UNREADABLE:
            raise MaterialRejected("its PKCS #8 structure has no RSA private key with two factors") from None
        check_rsa(numbers, self._bits, random, any_exponent=self._any_exponent)
        return key.private_bytes(Encoding.DER, PrivateFormat.PKCS8, NoEncryption())


class SigningRsa(Rsa):
    """RSA for PSS signatures."""

    def _usual(self, info: PrivateKeyInfo) -> PrivateKeyInfo:
        return signing_rsa(info)
