"""Which keys the clouds import ("bring your own key"), and how these are wrapped. Pure except for randomness.

The first method in each cell is the default. RSA-OAEP alone needs material that fits into one RSA block.

| cloud | symmetric keys | private keys |
|---|---|---|
| AWS KMS | RSAES_OAEP_SHA_256 | RSA_AES_KEY_WRAP_SHA_256, RSAES_OAEP_SHA_256 |
| Google Cloud KMS | rsa-oaep-*-sha256-aes-256, rsa-oaep-*-sha256 | the same |
| Azure Key Vault | CKM_RSA_AES_KEY_WRAP with SHA-1 | the same |
"""

from collections.abc import Mapping
from enum import Enum

from cryptography.hazmat.primitives.asymmetric.rsa import RSAPublicKey
from cryptography.hazmat.primitives.hashes import SHA256

from qkms.crypto.wrapping import OAEP_HASHES, Method, encrypt_oaep, wrap_rsa_aes
from qkms.errors import InvalidInput

MIN_RSA_BITS = 2048


class Cloud(Enum):
    """A cloud whose key management service accepts wrapped material."""

    AWS = "aws"
    AZURE = "azure"
    GCP = "gcp"


_EVERYWHERE = (
    *("AES_256_GCM", "HMAC_SHA256", "ECDSA_P256_SHA256", "ECDSA_P384_SHA384", "RSA_2048", "RSA_3072", "RSA_4096"),
    *("RSA_3072_PSS_SHA256", "RSA_4096_PSS_SHA256", "RSA_3072_OAEP_SHA256", "RSA_4096_OAEP_SHA256"),
)
IMPORTED: Mapping[Cloud, tuple[str, ...]] = {
    Cloud.AWS: (*_EVERYWHERE, "HMAC_SHA512", "ECDSA_P521_SHA512", "ED25519"),
    Cloud.AZURE: (*_EVERYWHERE, "AES_128_GCM", "AES_192_GCM", "ECDSA_P521_SHA512"),
    Cloud.GCP: (*_EVERYWHERE, "AES_128_GCM", "HMAC_SHA512", "ED25519"),
}
"""The algorithms that each cloud imports with RSA wrapping."""
_HASH_BYTES = {"HMAC_SHA256": 32, "HMAC_SHA512": 64}
_AWS_HMAC_BYTES = 128


def check_importable(cloud: Cloud, algorithm: str, size: int) -> None:
    """Raises InvalidInput unless the cloud imports a key of this algorithm with `size` bytes."""
    if algorithm not in IMPORTED[cloud]:
        offered = ", ".join(sorted(IMPORTED[cloud]))
        raise InvalidInput(f"{cloud.value} cannot import keys of algorithm {algorithm}; it imports {offered}")
    if least := _HASH_BYTES.get(algorithm):
        limit = _AWS_HMAC_BYTES if cloud is Cloud.AWS else least
        if not least <= size <= limit:
            sizes = f"{least} to {limit}" if least < limit else least
            raise InvalidInput(f"{cloud.value} imports {algorithm} keys of {sizes} bytes, and this one has {size}")


def list_methods(cloud: Cloud, key: RSAPublicKey, size: int, *, is_private_key: bool) -> tuple[Method, ...]:
    """The methods that the cloud accepts for `size` bytes of material, the default first.

    Azure accepts none of them: it has a single method of its own.
    """
    if cloud is Cloud.AZURE:
        return ()
    if cloud is Cloud.AWS and not is_private_key:
        return (Method.RSA_OAEP_SHA256,)
    fits = size <= key.key_size // 8 - 2 * SHA256.digest_size - 2
    return (Method.RSA_OAEP_SHA256_AES_KWP, *([Method.RSA_OAEP_SHA256] if fits else []))


def wrap_by(method: Method | None, key: RSAPublicKey, material: bytes) -> bytes:
    """Wraps with one of `list_methods`; None: with Azure's method. Raises WrappingRejected."""
    if method is Method.RSA_OAEP_SHA256:
        return encrypt_oaep(key, material)
    return wrap_rsa_aes(key, material, OAEP_HASHES["SHA256" if method else "SHA1"])
