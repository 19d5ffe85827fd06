"""Maps the algorithm names of the protocol and the ledger to schemes, grouped by purpose.

Each name is a value of KeyAlgorithm and part of the AAD of wrapped keys, so its
meaning never changes. A key has one purpose (NIST SP 800-57 Part 1, section 5.2),
so RSA has separate entries for signatures and encryption. Only RSA_GENERAL has both,
because the keys of Vault and KMIP do.
"""

from collections.abc import Mapping

from cryptography.hazmat.primitives.asymmetric import ec, mldsa, mlkem
from cryptography.hazmat.primitives.hashes import SHA256, SHA512

from qkms_node.keys.kem import MlKem, X25519MlKem768
from qkms_node.keys.mac import Hmac
from qkms_node.keys.rsa import RsaGeneral, RsaOaep, RsaPss
from qkms_node.keys.scheme import (
    KemScheme,
    MacScheme,
    PublicKeyEncryptionScheme,
    Scheme,
    SecretData,
    SignatureScheme,
    SymmetricScheme,
)
from qkms_node.keys.signing import Ecdsa, Ed25519, MlDsa
from qkms_node.keys.slh_dsa import SLH_DSA_SHA2_128F, SLH_DSA_SHA2_192F

SYMMETRIC: Mapping[str, SymmetricScheme] = {
    "AES_256_GCM": SymmetricScheme(32),
    "AES_128_GCM": SymmetricScheme(16),
    "AES_192_GCM": SymmetricScheme(24),
    "CHACHA20_POLY1305": SymmetricScheme(32),
}

RSA_GENERAL: Mapping[str, RsaGeneral] = {f"RSA_{bits}": RsaGeneral(bits) for bits in (2048, 3072, 4096)}

MACS: Mapping[str, MacScheme] = {"HMAC_SHA256": Hmac(SHA256()), "HMAC_SHA512": Hmac(SHA512())}

SIGNATURES: Mapping[str, SignatureScheme] = {
    "ED25519": Ed25519(),
    "ECDSA_P256_SHA256": Ecdsa(ec.SECP256R1(), "sha2-256", {}),
    "ECDSA_P384_SHA384": Ecdsa(ec.SECP384R1(), "sha2-384", {"sign": 0.4, "verify": 0.7}),
    "ECDSA_P521_SHA512": Ecdsa(ec.SECP521R1(), "sha2-512", {"sign": 0.4, "verify": 0.7}),
    "RSA_3072_PSS_SHA256": RsaPss(3072),
    "RSA_4096_PSS_SHA256": RsaPss(4096),
    "ML_DSA_44": MlDsa(mldsa.MLDSA44PrivateKey, {"sign": 0.8}),
    "ML_DSA_65": MlDsa(mldsa.MLDSA65PrivateKey, {"sign": 1.3}),
    "ML_DSA_87": MlDsa(mldsa.MLDSA87PrivateKey, {"sign": 1.5, "verify": 0.35}),
    "SLH_DSA_SHA2_128F": SLH_DSA_SHA2_128F,
    "SLH_DSA_SHA2_192F": SLH_DSA_SHA2_192F,
    **RSA_GENERAL,
}

PUBLIC_KEY_ENCRYPTION: Mapping[str, PublicKeyEncryptionScheme] = {
    "RSA_3072_OAEP_SHA256": RsaOaep(3072),
    "RSA_4096_OAEP_SHA256": RsaOaep(4096),
    **RSA_GENERAL,
}

KEMS: Mapping[str, KemScheme] = {
    "ML_KEM_768": MlKem(mlkem.MLKEM768PrivateKey, 1088),
    "ML_KEM_1024": MlKem(mlkem.MLKEM1024PrivateKey, 1568),
    "X25519MLKEM768": X25519MlKem768(),
}

ENCRYPTION: Mapping[str, SymmetricScheme | PublicKeyEncryptionScheme] = {**SYMMETRIC, **PUBLIC_KEY_ENCRYPTION}

WITH_PUBLIC_KEY: Mapping[str, Scheme] = {**SIGNATURES, **PUBLIC_KEY_ENCRYPTION, **KEMS}

WITH_HMAC_KEY: Mapping[str, Scheme] = {**SYMMETRIC, **MACS, **WITH_PUBLIC_KEY}
"""Compute HMACs in Vault's API. Secret data does not: it may be a password, which an HMAC would help guess."""

ALGORITHMS: Mapping[str, Scheme] = {**WITH_HMAC_KEY, "SECRET_DATA": SecretData()}

ADDED_IN_VERSION_9 = frozenset(
    {"AES_128_GCM", "AES_192_GCM", "CHACHA20_POLY1305", "ECDSA_P521_SHA512", "SECRET_DATA", *RSA_GENERAL}
)
"""Algorithms that nodes of an earlier cluster version do not know."""
