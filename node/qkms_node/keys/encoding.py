"""The external encoding of key material for each algorithm, used by import and export.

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

from qkms_node.keys import identifiers
from qkms_node.keys.expanded import ml_dsa_agrees, ml_kem_agrees
from qkms_node.keys.forms import HashBased, HmacSecret, MaterialEncoding, Padded, Raw, Seeded
from qkms_node.keys.library_forms import EllipticCurve, Rsa, SigningRsa

ENCODINGS: Mapping[str, MaterialEncoding] = {
    "AES_256_GCM": Raw(32),
    "HMAC_SHA256": HmacSecret(),
    "HMAC_SHA512": HmacSecret(),
    "ED25519": Seeded(identifiers.ED25519, 32),
    "ECDSA_P256_SHA256": EllipticCurve(identifiers.P256),
    "ECDSA_P384_SHA384": EllipticCurve(identifiers.P384),
    "RSA_3072_PSS_SHA256": SigningRsa(identifiers.RSA, 3072),
    "RSA_4096_PSS_SHA256": SigningRsa(identifiers.RSA, 4096),
    "RSA_3072_OAEP_SHA256": Rsa(identifiers.RSA, 3072),
    "RSA_4096_OAEP_SHA256": Rsa(identifiers.RSA, 4096),
    "ML_DSA_44": Seeded(identifiers.ML_DSA_44, 32, ml_dsa_agrees(4, 4)),
    "ML_DSA_65": Seeded(identifiers.ML_DSA_65, 32, ml_dsa_agrees(6, 5)),
    "ML_DSA_87": Seeded(identifiers.ML_DSA_87, 32, ml_dsa_agrees(8, 7)),
    "SLH_DSA_SHA2_128F": HashBased(identifiers.SLH_DSA_SHA2_128F, 64),
    "SLH_DSA_SHA2_192F": HashBased(identifiers.SLH_DSA_SHA2_192F, 96),
    "ML_KEM_768": Seeded(identifiers.ML_KEM_768, 64, ml_kem_agrees(3)),
    "ML_KEM_1024": Seeded(identifiers.ML_KEM_1024, 64, ml_kem_agrees(4)),
    "X25519MLKEM768": Raw(96),
    "AES_128_GCM": Raw(16),
    "AES_192_GCM": Raw(24),
    "CHACHA20_POLY1305": Raw(32),
    "ECDSA_P521_SHA512": EllipticCurve(identifiers.P521),
    "RSA_2048": Rsa(identifiers.RSA, 2048, any_exponent=True),
    "RSA_3072": Rsa(identifiers.RSA, 3072, any_exponent=True),
    "RSA_4096": Rsa(identifiers.RSA, 4096, any_exponent=True),
    "SECRET_DATA": Padded(),
}
