"""Wraps key material for the import functions of clouds ("bring your own key"). Pure except for randomness.

The first method in each cell is the default. RSA-OAEP alone needs material that fits into one RSA block.

| cloud | symmetric keys | private keys |
|---|---|---|
| AWS KMS | RSAES_OAEP_SHA_256 | RSA_AES_KEY_WRAP_SHA_256, RSAES_OAEP_SHA_256 |
| Google Cloud KMS | rsa-oaep-*-sha256-aes-256, rsa-oaep-*-sha256 | the same |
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

from qkms.crypto.wrapping import Method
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


def list_methods(cloud: Cloud, wrapping_key: bytes, material: bytes) -> tuple[Method, ...]:
    """The methods that the cloud accepts for this material, the default first. Raises InvalidField.

    Azure accepts none of them: it has a single method of its own.
    """
    if cloud is Cloud.AZURE:
        return ()
    if cloud is Cloud.AWS and len(material) in SYMMETRIC_BYTES:
        return (Method.RSA_OAEP_SHA256,)
    fits = len(material) <= _load_public_key(wrapping_key).key_size // 8 - 2 * SHA256.digest_size - 2
    return (Method.RSA_OAEP_SHA256_AES_KWP, *([Method.RSA_OAEP_SHA256] if fits else []))


def wrap_for(
    cloud: Cloud, wrapping_key: bytes, material: bytes, kid: str = "", method: Method | None = None
) -> bytes:
    """Wraps `material` with the RSA public key (PEM or DER) that the cloud gave for this import.

    `kid`: the key identifier of that key, which Azure needs. `method`: one of `list_methods`. Raises InvalidField.
    """
    key = _load_public_key(wrapping_key)
    accepted = list_methods(cloud, wrapping_key, material)
    if method is not None and method not in accepted:
        raise InvalidField(f"method: {cloud.value} does not accept {method.name} for this material")
    if cloud is Cloud.AZURE:
        if not kid:
            raise InvalidField(
                "kid: Azure needs the identifier of the key exchange key, as `az keyvault key` shows it"
            )
        return _encode_byok(_wrap_with_aes(key, material, AZURE_HASH), kid)
    if (method or accepted[0]) is Method.RSA_OAEP_SHA256:
        return key.encrypt(material, _oaep(SHA256()))
    return _wrap_with_aes(key, material, SHA256())


def _wrap_with_aes(key: rsa.RSAPublicKey, material: bytes, digest: HashAlgorithm) -> bytes:
    """CKM_RSA_AES_KEY_WRAP of PKCS #11."""
    ephemeral = AESGCM.generate_key(256)
    return key.encrypt(ephemeral, _oaep(digest)) + aes_key_wrap_with_padding(ephemeral, material)


def _oaep(digest: HashAlgorithm) -> padding.OAEP:
    return padding.OAEP(padding.MGF1(digest), digest, None)


def _encode_byok(ciphertext: bytes, kid: str) -> bytes:
    blob = {
        "schema_version": "1.0.0",
        "header": {"kid": kid, "alg": "dir", "enc": "CKM_RSA_AES_KEY_WRAP"},
        "ciphertext": urlsafe_b64encode(ciphertext).decode().rstrip("="),
        "generator": f"qkms {version('qkms')}",
    }
    return json.dumps(blob, indent=2).encode() + b"\n"


def _load_public_key(content: bytes) -> rsa.RSAPublicKey:
    try:
        key = load_pem_public_key(normalize_pem(content)) if is_pem(content) else load_der_public_key(content)
    except (ValueError, UnsupportedAlgorithm):
        raise InvalidField("the wrapping key is not a public key in PEM or DER") from None
    if not isinstance(key, rsa.RSAPublicKey) or key.key_size < MIN_RSA_BITS:
        raise InvalidField(f"the wrapping key must be an RSA key of at least {MIN_RSA_BITS} bits")
    return key
