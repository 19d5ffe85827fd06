"""Reads the public keys of an issuer. Pure."""

import json
import re
from typing import Any

import jwt
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import load_pem_public_key
from jwt.algorithms import ECAlgorithm, OKPAlgorithm, RSAAlgorithm

from qkms.crypto.unreadable import UNREADABLE
from qkms.fs.pem import normalize_pem

MAX_KEYS = 100
RSA_BITS = range(2_048, 8_193)
ALGORITHMS = {
    "RSA": ("RS256", "RS384", "RS512", "PS256", "PS384", "PS512"),
    "P-256": ("ES256",),
    "P-384": ("ES384",),
    "P-521": ("ES512",),
    "Ed25519": ("EdDSA",),
}
"""What a key may verify, by its curve, or else its type. A JWK with `alg` verifies only that one."""

_MEMBERS = ("kty", "kid", "alg", "crv", "n", "e", "x", "y")
_SIGNING_USES = ("sig", "jwt-svid")
"""A SPIFFE bundle, as from SPIRE, marks the keys of its tokens with `jwt-svid`."""
_PEM = re.compile(rb"-----BEGIN ([A-Z ]+)-----[^-]*-----END \1-----")
_NOT_PUBLIC = "contains a private or symmetric key; give only public keys"

Jwk = dict[str, str]


class JwksInvalid(Exception):
    """The message quotes nothing of the input."""


def read_jwks(text: str | bytes) -> list[Jwk]:
    """Returns the keys of a JWK Set, or a single JWK, that can verify tokens. Raises JwksInvalid.

    Ignores other keys, as RFC 7517 asks. The results have only their public members.
    """
    try:
        document = json.loads(text)
    except ValueError, RecursionError:
        raise JwksInvalid("is not JSON") from None
    keys = document.get("keys", [document]) if isinstance(document, dict) else None
    if not isinstance(keys, list) or not all(isinstance(each, dict) for each in keys):
        raise JwksInvalid("is not a JSON Web Key Set")
    if len(keys) > MAX_KEYS:
        raise JwksInvalid(f"has {len(keys)} keys, the limit is {MAX_KEYS}")
    if any("d" in each or "k" in each for each in keys):
        raise JwksInvalid(_NOT_PUBLIC)
    usable = [key for key in map(_read_key, keys) if key is not None]
    if not usable:
        raise JwksInvalid("has no key for signatures: RSA of 2,048 to 8,192 bits, P-256, P-384, P-521 or Ed25519")
    return usable


def list_algorithms(key: Jwk) -> tuple[str, ...]:
    """The algorithms that a key may verify."""
    possible = ALGORITHMS.get("RSA" if key.get("kty") == "RSA" else key.get("crv", ""), ())
    return tuple(each for each in possible if key.get("alg", each) == each)


def normalize_keys(text: str) -> str:
    """Turns JWKs, or public keys and certificates in PEM, into a compact JWK Set. Raises JwksInvalid."""
    if "-----BEGIN" in text:
        text = json.dumps({"keys": [_convert_pem(each) for each in _PEM.finditer(normalize_pem(text.encode()))]})
    return json.dumps({"keys": read_jwks(text)}, separators=(",", ":"))


def _read_key(given: dict[str, Any]) -> Jwk | None:
    key = {name: given[name] for name in _MEMBERS if name in given}
    operations = given.get("key_ops", ["verify"])
    verifies = given.get("use", "sig") in _SIGNING_USES and isinstance(operations, list) and "verify" in operations
    if not (verifies and all(isinstance(value, str) for value in key.values()) and list_algorithms(key)):
        return None
    try:
        public = jwt.PyJWK(key, list_algorithms(key)[0]).key
    except (jwt.PyJWTError, KeyError, *UNREADABLE):
        return None
    return None if isinstance(public, rsa.RSAPublicKey) and public.key_size not in RSA_BITS else key


def _convert_pem(block: re.Match[bytes]) -> dict[str, Any]:
    if b"PRIVATE" in block[1]:
        raise JwksInvalid(_NOT_PUBLIC)
    try:
        is_certificate = block[1] == b"CERTIFICATE"
        key = (
            x509.load_pem_x509_certificate(block[0]).public_key()
            if is_certificate
            else load_pem_public_key(block[0])
        )
        match key:
            case rsa.RSAPublicKey():
                return RSAAlgorithm.to_jwk(key, as_dict=True)
            case ec.EllipticCurvePublicKey():
                return ECAlgorithm.to_jwk(key, as_dict=True)
            case ed25519.Ed25519PublicKey():
                return OKPAlgorithm.to_jwk(key, as_dict=True)
    except (jwt.PyJWTError, *UNREADABLE):
        raise JwksInvalid("has a PEM block that is neither a public key nor a certificate") from None
    return {}
