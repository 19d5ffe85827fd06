"""Converts public keys to JSON Web Keys (RFC 7517), for services that verify tokens without the cluster.

RSA and elliptic curves follow RFC 7518, Ed25519 RFC 8037, ML-DSA RFC 9964. SLH-DSA, ML-KEM and X25519MLKEM768
have no standard form.

Every JWK has `alg` and `use`, because jwx and Keycloak skip a key without them. Some keys fit several values of
`alg`, so their JWK has that of `JwtSigner`'s tokens unless the caller chooses another.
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

_ENCRYPTS = "RSA-OAEP-256"
_ANY_RSA = ("RS256", "RS384", "RS512", "PS256", "PS384", "PS512", _ENCRYPTS)
_FORMS: dict[str, tuple[dict[str, str], tuple[str, ...]]] = {
    "ECDSA_P256_SHA256": ({"kty": "EC", "crv": "P-256"}, ("ES256",)),
    "ECDSA_P384_SHA384": ({"kty": "EC", "crv": "P-384"}, ("ES384",)),
    "ECDSA_P521_SHA512": ({"kty": "EC", "crv": "P-521"}, ("ES512",)),
    **{f"RSA_{bits}": ({"kty": "RSA"}, _ANY_RSA) for bits in (2048, 3072, 4096)},
    **{f"RSA_{bits}_PSS_SHA256": ({"kty": "RSA"}, ("PS256",)) for bits in (3072, 4096)},
    **{f"RSA_{bits}_OAEP_SHA256": ({"kty": "RSA"}, (_ENCRYPTS,)) for bits in (3072, 4096)},
    "ED25519": ({"kty": "OKP", "crv": "Ed25519"}, ("EdDSA", "Ed25519")),  # RFC 8037, RFC 9864
    **{f"ML_DSA_{size}": ({"kty": "AKP"}, (f"ML-DSA-{size}",)) for size in (44, 65, 87)},
}
"""For each algorithm of a key, the fixed members of its JWK, and the values of `alg`; the first is the default."""
TOKEN_ALGORITHMS = {
    name: signing for name, (_, algs) in _FORMS.items() if (signing := [alg for alg in algs if alg != _ENCRYPTS])
}
"""The algorithms whose signatures are verified with a JWK, each with the values of `alg` for its tokens."""


def to_jwk(algorithm: str, spki: bytes, kid: str, alg: str | None = None) -> dict[str, str]:
    """Converts a public key (SubjectPublicKeyInfo in DER) to a JWK.

    Raises ValueError if the algorithm has no JWK form or does not fit `alg`, AnswerNotUnderstood for an unusable
    key.
    """
    if algorithm not in _FORMS:
        raise ValueError(f"{algorithm} has no JWK form; these algorithms have one: {', '.join(_FORMS)}")
    members, possible = _FORMS[algorithm]
    if alg is None:
        alg = possible[0]
    elif alg not in possible:
        raise ValueError(f"a key of {algorithm} cannot have the alg {alg!r}; choose from {', '.join(possible)}")
    return {"kid": kid, "use": "enc" if alg == _ENCRYPTS else "sig", "alg": alg, **members, **_numbers(spki)}


def fits(algorithm: str, alg: str | None) -> bool:
    """Whether the JWK of a key of this algorithm can have `alg`."""
    return algorithm in _FORMS and alg in _FORMS[algorithm][1]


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
