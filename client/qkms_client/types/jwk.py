"""Converts public keys to JSON Web Keys (RFC 7517), for services that verify tokens without the cluster.

RSA and elliptic curves follow RFC 7518, Ed25519 RFC 8037, ML-DSA RFC 9964. SLH-DSA, ML-KEM and X25519MLKEM768
have no standard form.
"""

import base64

from cryptography.hazmat.primitives.asymmetric.ec import EllipticCurvePublicKey
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey
from cryptography.hazmat.primitives.asymmetric.mldsa import MLDSA44PublicKey, MLDSA65PublicKey, MLDSA87PublicKey
from cryptography.hazmat.primitives.asymmetric.rsa import RSAPublicKey
from cryptography.hazmat.primitives.asymmetric.types import PublicKeyTypes
from cryptography.hazmat.primitives.serialization import load_der_public_key

from qkms.crypto.unreadable import UNREADABLE
from qkms_client.errors import AnswerNotUnderstood

_USES = {
    "ECDSA_P256_SHA256": {"use": "sig", "alg": "ES256", "kty": "EC", "crv": "P-256"},
    "ECDSA_P384_SHA384": {"use": "sig", "alg": "ES384", "kty": "EC", "crv": "P-384"},
    "ECDSA_P521_SHA512": {"use": "sig", "alg": "ES512", "kty": "EC", "crv": "P-521"},
    # Without use and alg: these keys sign and encrypt, with the hash and padding of the request.
    **{f"RSA_{bits}": {"kty": "RSA"} for bits in (2048, 3072, 4096)},
    "RSA_3072_PSS_SHA256": {"use": "sig", "alg": "PS256", "kty": "RSA"},
    "RSA_4096_PSS_SHA256": {"use": "sig", "alg": "PS256", "kty": "RSA"},
    "RSA_3072_OAEP_SHA256": {"use": "enc", "alg": "RSA-OAEP-256", "kty": "RSA"},
    "RSA_4096_OAEP_SHA256": {"use": "enc", "alg": "RSA-OAEP-256", "kty": "RSA"},
    # Without alg: it must match the token's, which is either EdDSA (RFC 8037) or Ed25519 (RFC 9864).
    "ED25519": {"use": "sig", "kty": "OKP", "crv": "Ed25519"},
    "ML_DSA_44": {"use": "sig", "alg": "ML-DSA-44", "kty": "AKP"},
    "ML_DSA_65": {"use": "sig", "alg": "ML-DSA-65", "kty": "AKP"},
    "ML_DSA_87": {"use": "sig", "alg": "ML-DSA-87", "kty": "AKP"},
}
TOKEN_ALGORITHMS = frozenset(name for name, fields in _USES.items() if fields.get("use") != "enc")
"""The algorithms whose signatures are verified with a JWK."""


def to_jwk(algorithm: str, spki: bytes, kid: str) -> dict[str, str]:
    """Converts a public key (SubjectPublicKeyInfo in DER) to a JWK.

    Raises ValueError if the algorithm has no JWK form, AnswerNotUnderstood for an unusable key.
    """
    if algorithm not in _USES:
        raise ValueError(f"{algorithm} has no JWK form; these algorithms have one: {', '.join(_USES)}")
    return {"kid": kid, **_USES[algorithm], **_numbers(spki)}


def load_public_key(spki: bytes) -> PublicKeyTypes:
    """Loads the public key of a response. Raises AnswerNotUnderstood."""
    try:
        return load_der_public_key(spki)
    except UNREADABLE:
        raise AnswerNotUnderstood("the response has a public key that cannot be read") from None


def _numbers(spki: bytes) -> dict[str, str]:
    match load_public_key(spki):
        case EllipticCurvePublicKey() as key:
            point = key.public_numbers()
            size = (key.key_size + 7) // 8
            return {"x": _text(point.x.to_bytes(size, "big")), "y": _text(point.y.to_bytes(size, "big"))}
        case RSAPublicKey() as key:
            numbers = key.public_numbers()
            return {name: _text(_shortest(number)) for name, number in (("n", numbers.n), ("e", numbers.e))}
        case Ed25519PublicKey() as key:
            return {"x": _text(key.public_bytes_raw())}
        case MLDSA44PublicKey() | MLDSA65PublicKey() | MLDSA87PublicKey() as key:
            return {"pub": _text(key.public_bytes_raw())}
        case _:
            raise AnswerNotUnderstood("the public key in the response does not match its algorithm")


def _shortest(number: int) -> bytes:
    return number.to_bytes((number.bit_length() + 7) // 8, "big")


def _text(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode("ascii")
