"""Key schemes for ML-KEM (FIPS 203) and X25519MLKEM768 (`qkms.crypto.hybrid`).

The material is the seed d || z (64 bytes); for the hybrid, the X25519 scalar (32
bytes) follows. The public half of ML-KEM is a SubjectPublicKeyInfo (RFC 9935); that
of the hybrid is raw, because it has no object identifier.
"""

from collections.abc import Callable
from typing import Any, cast

from cryptography.hazmat.primitives.asymmetric.mlkem import MLKEM768PrivateKey, MLKEM768PublicKey
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from qkms.crypto.hybrid import CIPHERTEXT_BYTES, hybrid_decapsulate, hybrid_encapsulate, hybrid_public_bytes
from qkms.crypto.kem import MLKEM_SEED_BYTES, X25519_BYTES, HybridPrivateKey
from qkms.errors import CiphertextMalformed, CiphertextRejected, KemRejected
from qkms_node.keys.schemes.scheme import KemScheme, RandomBytes, load_public
from qkms_node.keys.secret import VersionSecret


class MlKem(KemScheme):
    """ML-KEM of one parameter set."""

    def __init__(self, private: Any, ciphertext_bytes: int) -> None:
        self._load: Callable[[memoryview], MLKEM768PrivateKey] = private.from_seed_bytes
        self._ciphertext_bytes = ciphertext_bytes

    def draw(self, random: RandomBytes) -> VersionSecret:
        """The seed d || z of 64 bytes."""
        return VersionSecret(random(MLKEM_SEED_BYTES))

    def public_key(self, material: VersionSecret) -> bytes:
        """SubjectPublicKeyInfo."""
        public = material.loaded(self._load).public_key()
        return public.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)

    def encapsulate(self, public_key: bytes) -> tuple[bytes, bytes]:
        """A ciphertext of 1088 or 1568 bytes and the shared secret of 32 bytes (FIPS 203, 7.2)."""
        secret, ciphertext = cast(MLKEM768PublicKey, load_public(public_key)).encapsulate()
        return ciphertext, secret

    def decapsulate(self, material: VersionSecret, ciphertext: bytes) -> bytes:
        """FIPS 203, 7.3: a ciphertext for another key gives a different secret. Raises CiphertextMalformed."""
        _sized(ciphertext, self._ciphertext_bytes)
        return material.loaded(self._load).decapsulate(ciphertext)


class X25519MlKem768(KemScheme):
    """The hybrid of ML-KEM-768 and X25519."""

    def draw(self, random: RandomBytes) -> VersionSecret:
        """The ML-KEM seed and the X25519 scalar, 96 bytes."""
        return VersionSecret(random(MLKEM_SEED_BYTES + X25519_BYTES))

    def public_key(self, material: VersionSecret) -> bytes:
        """The two public keys, 1216 bytes."""
        return hybrid_public_bytes(material.loaded(_load_hybrid).public)

    def encapsulate(self, public_key: bytes) -> tuple[bytes, bytes]:
        """A ciphertext of 1120 bytes and the shared secret of 32 bytes."""
        return hybrid_encapsulate(public_key)

    def decapsulate(self, material: VersionSecret, ciphertext: bytes) -> bytes:
        """Raises CiphertextMalformed, or CiphertextRejected for an X25519 key of small order."""
        _sized(ciphertext, CIPHERTEXT_BYTES)
        try:
            return hybrid_decapsulate(material.loaded(_load_hybrid), ciphertext)
        except KemRejected as error:
            raise CiphertextRejected(str(error)) from error


def _load_hybrid(material: memoryview) -> HybridPrivateKey:
    return HybridPrivateKey.from_bytes(bytes(material))


def _sized(ciphertext: bytes, size: int) -> None:
    if len(ciphertext) != size:
        raise CiphertextMalformed(f"has {len(ciphertext)} bytes; a ciphertext for this key has {size}")
