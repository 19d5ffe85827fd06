"""Wraps key material for the import functions of clouds ("bring your own key"). Pure except for randomness.

| cloud | symmetric keys | private keys |
|---|---|---|
| AWS KMS | RSAES_OAEP_SHA_256 | RSA_AES_KEY_WRAP_SHA_256 |
| Google Cloud KMS | rsa-oaep-…-sha256-aes-256 | the same |
| Azure Key Vault | CKM_RSA_AES_KEY_WRAP with SHA-1, in a .byok file | the same |
"""

import json
from base64 import urlsafe_b64encode
from enum import Enum
from importlib.metadata import version

from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric import padding, rsa
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA1, SHA256, HashAlgorithm
from cryptography.hazmat.primitives.keywrap import aes_key_wrap_with_padding
from cryptography.hazmat.primitives.serialization import load_der_public_key, load_pem_public_key

from qkms.fs.pem import is_pem, normalize_pem
from qkms_client.errors import InvalidField

MIN_RSA_BITS = 2048
AZURE_HASH = SHA1()  # noqa: S303  (as Azure prescribes; collisions do not matter in OAEP)
SYMMETRIC_BYTES = frozenset({32, 64})


class Cloud(Enum):
    """A cloud whose key management service accepts wrapped material."""

    AWS = "aws"
    AZURE = "azure"
    GCP = "gcp"


def wrap_for(cloud: Cloud, wrapping_key: bytes, material: bytes, kid: str = "") -> bytes:
    """Wraps `material` with the RSA public key (PEM or DER) that the cloud gave for this import.

    `kid`: the key identifier of that key, which Azure needs. Raises InvalidField.
    """
    key = _public(wrapping_key)
    if cloud is Cloud.AZURE:
        if not kid:
            raise InvalidField(
                "kid: Azure needs the identifier of the key exchange key, as `az keyvault key` shows it"
            )
        return _byok(_wrapped(key, material, AZURE_HASH), kid)
    if cloud is Cloud.AWS and len(material) in SYMMETRIC_BYTES:
        return key.encrypt(material, _oaep(SHA256()))
    return _wrapped(key, material, SHA256())


def _wrapped(key: rsa.RSAPublicKey, material: bytes, digest: HashAlgorithm) -> bytes:
    """CKM_RSA_AES_KEY_WRAP of PKCS #11."""
    between = AESGCM.generate_key(256)
    return key.encrypt(between, _oaep(digest)) + aes_key_wrap_with_padding(between, material)


def _oaep(digest: HashAlgorithm) -> padding.OAEP:
    return padding.OAEP(padding.MGF1(digest), digest, None)


def _byok(ciphertext: bytes, kid: str) -> bytes:
    blob = {
        "schema_version": "1.0.0",
        "header": {"kid": kid, "alg": "dir", "enc": "CKM_RSA_AES_KEY_WRAP"},
        "ciphertext": urlsafe_b64encode(ciphertext).decode().rstrip("="),
        "generator": f"qkms {version('qkms')}",
    }
    return json.dumps(blob, indent=2).encode() + b"\n"


def _public(content: bytes) -> rsa.RSAPublicKey:
    try:
        key = load_pem_public_key(normalize_pem(content)) if is_pem(content) else load_der_public_key(content)
    except (ValueError, UnsupportedAlgorithm):
        raise InvalidField("the wrapping key is not a public key in PEM or DER") from None
    if not isinstance(key, rsa.RSAPublicKey) or key.key_size < MIN_RSA_BITS:
        raise InvalidField(f"the wrapping key must be an RSA key of at least {MIN_RSA_BITS} bits")
    return key
