"""Declares each algorithm once, and groups the algorithms by purpose. CONTRIBUTING.md says how to add one.

Each name is a value of KeyAlgorithm and part of the AAD of wrapped keys, so its
meaning never changes. A key has one purpose (NIST SP 800-57 Part 1, section 5.2),
so RSA has separate entries for signatures and encryption. Only RSA_GENERAL has both,
because the keys of Vault and KMIP do.

| algorithm | external encoding | source |
|---|---|---|
| AES, ChaCha20 | the key, 16, 24 or 32 bytes | |
| secret data | 1 to 4095 bytes | |
| HMAC | the secret, 16 to 512 bytes; exported with zero padding up to 32 | RFC 2104 |
| Ed25519 | PKCS #8, or the seed of 32 bytes | RFC 8410 |
| ECDSA | PKCS #8 with ECPrivateKey, named curve | RFC 5915 |
| RSA | PKCS #8 with RSAPrivateKey, rsaEncryption | RFC 8017, A.1.2 |
| ML-DSA, ML-KEM | PKCS #8 with a seed, or the seed of 32 or 64 bytes | RFC 9881, RFC 9935 |
| SLH-DSA | PKCS #8 with the private key of 64 or 96 bytes | RFC 9909 |
| X25519MLKEM768 | ML-KEM seed, then X25519 scalar, 96 bytes | none: it has no standard private encoding |

Export uses the first form listed. Import validates the material and converts it to
the form that the algorithm's scheme generates. For ML-DSA and ML-KEM it also accepts
the form with both seed and expanded key; an expanded key without its seed is refused.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from cryptography.hazmat.primitives.asymmetric import ec, mldsa, mlkem
from cryptography.hazmat.primitives.hashes import SHA256, SHA512

from qkms_node.keys.encodings import identifiers
from qkms_node.keys.encodings.expanded import ml_dsa_agrees, ml_kem_agrees
from qkms_node.keys.encodings.forms import HashBased, HmacSecret, MaterialEncoding, Padded, Raw, Seeded
from qkms_node.keys.encodings.library_forms import EllipticCurve, Rsa, SigningRsa
from qkms_node.keys.schemes.kem import MlKem, X25519MlKem768
from qkms_node.keys.schemes.mac import Hmac
from qkms_node.keys.schemes.rsa import RsaGeneral, RsaOaep, RsaPss
from qkms_node.keys.schemes.scheme import (
    KemScheme,
    MacScheme,
    PublicKeyEncryptionScheme,
    Scheme,
    SecretData,
    SignatureScheme,
    SymmetricScheme,
)
from qkms_node.keys.schemes.signing import Ecdsa, Ed25519, MlDsa
from qkms_node.keys.schemes.slh_dsa import SLH_DSA_SHA2_128F, SLH_DSA_SHA2_192F


@dataclass(frozen=True)
class Algorithm:
    """What the node knows about one algorithm. The class of its scheme decides which operations it has."""

    name: str
    scheme: Scheme
    encoding: MaterialEncoding
    """The form of its material in imports and exports."""
    since: int
    """The cluster version that added it. Until the cluster has that version, no key can have the algorithm."""


DECLARED = (
    Algorithm("AES_256_GCM", SymmetricScheme(32), Raw(32), since=1),
    Algorithm("AES_128_GCM", SymmetricScheme(16), Raw(16), since=9),
    Algorithm("AES_192_GCM", SymmetricScheme(24), Raw(24), since=9),
    Algorithm("CHACHA20_POLY1305", SymmetricScheme(32), Raw(32), since=9),
    Algorithm("HMAC_SHA256", Hmac(SHA256()), HmacSecret(), since=1),
    Algorithm("HMAC_SHA512", Hmac(SHA512()), HmacSecret(), since=1),
    Algorithm("ED25519", Ed25519(), Seeded(identifiers.ED25519, 32), since=1),
    Algorithm(
        "ECDSA_P256_SHA256", Ecdsa(ec.SECP256R1(), "sha2-256", {}), EllipticCurve(identifiers.P256), since=1
    ),
    Algorithm(
        "ECDSA_P384_SHA384",
        Ecdsa(ec.SECP384R1(), "sha2-384", {"sign": 0.4, "verify": 0.7}),
        EllipticCurve(identifiers.P384),
        since=1,
    ),
    Algorithm(
        "ECDSA_P521_SHA512",
        Ecdsa(ec.SECP521R1(), "sha2-512", {"sign": 0.4, "verify": 0.7}),
        EllipticCurve(identifiers.P521),
        since=9,
    ),
    Algorithm("RSA_3072_PSS_SHA256", RsaPss(3072), SigningRsa(identifiers.RSA, 3072), since=1),
    Algorithm("RSA_4096_PSS_SHA256", RsaPss(4096), SigningRsa(identifiers.RSA, 4096), since=1),
    Algorithm(
        "ML_DSA_44",
        MlDsa(mldsa.MLDSA44PrivateKey, {"sign": 0.8}),
        Seeded(identifiers.ML_DSA_44, 32, ml_dsa_agrees(4, 4)),
        since=1,
    ),
    Algorithm(
        "ML_DSA_65",
        MlDsa(mldsa.MLDSA65PrivateKey, {"sign": 1.3}),
        Seeded(identifiers.ML_DSA_65, 32, ml_dsa_agrees(6, 5)),
        since=1,
    ),
    Algorithm(
        "ML_DSA_87",
        MlDsa(mldsa.MLDSA87PrivateKey, {"sign": 1.5, "verify": 0.35}),
        Seeded(identifiers.ML_DSA_87, 32, ml_dsa_agrees(8, 7)),
        since=1,
    ),
    Algorithm("SLH_DSA_SHA2_128F", SLH_DSA_SHA2_128F, HashBased(identifiers.SLH_DSA_SHA2_128F, 64), since=1),
    Algorithm("SLH_DSA_SHA2_192F", SLH_DSA_SHA2_192F, HashBased(identifiers.SLH_DSA_SHA2_192F, 96), since=1),
    Algorithm("RSA_2048", RsaGeneral(2048), Rsa(identifiers.RSA, 2048, any_exponent=True), since=9),
    Algorithm("RSA_3072", RsaGeneral(3072), Rsa(identifiers.RSA, 3072, any_exponent=True), since=9),
    Algorithm("RSA_4096", RsaGeneral(4096), Rsa(identifiers.RSA, 4096, any_exponent=True), since=9),
    Algorithm("RSA_3072_OAEP_SHA256", RsaOaep(3072), Rsa(identifiers.RSA, 3072), since=1),
    Algorithm("RSA_4096_OAEP_SHA256", RsaOaep(4096), Rsa(identifiers.RSA, 4096), since=1),
    Algorithm(
        "ML_KEM_768",
        MlKem(mlkem.MLKEM768PrivateKey, 1088),
        Seeded(identifiers.ML_KEM_768, 64, ml_kem_agrees(3)),
        since=1,
    ),
    Algorithm(
        "ML_KEM_1024",
        MlKem(mlkem.MLKEM1024PrivateKey, 1568),
        Seeded(identifiers.ML_KEM_1024, 64, ml_kem_agrees(4)),
        since=1,
    ),
    Algorithm("X25519MLKEM768", X25519MlKem768(), Raw(96), since=1),
    Algorithm("SECRET_DATA", SecretData(), Padded(), since=9),
)

ALGORITHMS: Mapping[str, Scheme] = {each.name: each.scheme for each in DECLARED}
ENCODINGS: Mapping[str, MaterialEncoding] = {each.name: each.encoding for each in DECLARED}


def _select(family: type) -> Mapping[str, Any]:
    return {name: scheme for name, scheme in ALGORITHMS.items() if isinstance(scheme, family)}


SYMMETRIC: Mapping[str, SymmetricScheme] = _select(SymmetricScheme)
RSA_GENERAL: Mapping[str, RsaGeneral] = _select(RsaGeneral)
MACS: Mapping[str, MacScheme] = _select(MacScheme)
SIGNATURES: Mapping[str, SignatureScheme] = _select(SignatureScheme)
PUBLIC_KEY_ENCRYPTION: Mapping[str, PublicKeyEncryptionScheme] = _select(PublicKeyEncryptionScheme)
KEMS: Mapping[str, KemScheme] = _select(KemScheme)

ENCRYPTION: Mapping[str, SymmetricScheme | PublicKeyEncryptionScheme] = {**SYMMETRIC, **PUBLIC_KEY_ENCRYPTION}

WITH_PUBLIC_KEY: Mapping[str, Scheme] = {**SIGNATURES, **PUBLIC_KEY_ENCRYPTION, **KEMS}

WITH_HMAC_KEY: Mapping[str, Scheme] = {**SYMMETRIC, **MACS, **WITH_PUBLIC_KEY}
"""The algorithms whose keys can compute HMACs in Vault's API.

Secret data is not among them: it may be a password, which an HMAC would help an attacker to guess.
"""


def find_cluster_version(name: str) -> int:
    """Returns the cluster version that added an algorithm. The API has already refused any other name."""
    return next((each.since for each in DECLARED if each.name == name), 1)
