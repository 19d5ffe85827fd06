"""Key encapsulation with ML-KEM-768 (FIPS 203) and X25519 (RFC 7748) in parallel.

Returns two separate shared secrets; the callers' key schedules mix them, each with its
own label and transcript. `HybridPrivateKey.generate` and `encapsulate` generate
randomness, because the library's ML-KEM offers no other way.

Private keys are not wiped: the library's key objects do not support it.
"""

from dataclasses import dataclass

from cryptography.hazmat.primitives.asymmetric.mlkem import MLKEM768PrivateKey, MLKEM768PublicKey
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey

from qkms.errors import KemRejected as KemRejected
from qkms.redacted import Redacted

MLKEM_PUBLIC_BYTES = 1184
MLKEM_CIPHERTEXT_BYTES = 1088
MLKEM_SEED_BYTES = 64
X25519_BYTES = 32


@dataclass(frozen=True)
class HybridPublicKey:
    """An ML-KEM-768 encapsulation key (1184 bytes) and an X25519 public key (32 bytes). Raises KemRejected."""

    mlkem: bytes
    x25519: bytes

    def __post_init__(self) -> None:
        _require_size("ML-KEM-768 encapsulation key", self.mlkem, MLKEM_PUBLIC_BYTES)
        _require_size("X25519 public key", self.x25519, X25519_BYTES)


@dataclass(frozen=True)
class HybridCiphertext:
    """An ML-KEM-768 ciphertext (1088 bytes) and the sender's X25519 public key (32 bytes). Raises KemRejected."""

    mlkem: bytes
    x25519: bytes

    def __post_init__(self) -> None:
        _require_size("ML-KEM-768 ciphertext", self.mlkem, MLKEM_CIPHERTEXT_BYTES)
        _require_size("X25519 public key", self.x25519, X25519_BYTES)


@dataclass(frozen=True, repr=False, eq=False)
class SharedSecrets(Redacted):
    """The two shared secrets, 32 bytes each, still separate."""

    mlkem: bytes
    x25519: bytes


class HybridPrivateKey(Redacted):
    """A private key for both algorithms; `public` is its public key."""

    def __init__(self, mlkem: MLKEM768PrivateKey, x25519: X25519PrivateKey) -> None:
        self._mlkem = mlkem
        self._x25519 = x25519
        self.public = HybridPublicKey(
            mlkem.public_key().public_bytes_raw(), x25519.public_key().public_bytes_raw()
        )

    @classmethod
    def generate(cls) -> HybridPrivateKey:
        """Generates a new key pair for each algorithm."""
        return cls(MLKEM768PrivateKey.generate(), X25519PrivateKey.generate())

    @classmethod
    def from_bytes(cls, data: bytes) -> HybridPrivateKey:
        """The inverse of `to_bytes`. Raises KemRejected."""
        _require_size("private key", data, MLKEM_SEED_BYTES + X25519_BYTES)
        return cls(
            MLKEM768PrivateKey.from_seed_bytes(data[:MLKEM_SEED_BYTES]),
            X25519PrivateKey.from_private_bytes(data[MLKEM_SEED_BYTES:]),
        )

    def to_bytes(self) -> bytes:
        """The ML-KEM seed d || z (64 bytes, FIPS 203) and the X25519 scalar (32 bytes). Secret."""
        return self._mlkem.private_bytes_raw() + self._x25519.private_bytes_raw()

    def decapsulate(self, ciphertext: HybridCiphertext) -> SharedSecrets:
        """Returns the shared secrets of `ciphertext`. Raises KemRejected for an X25519 key of small order.

        A ciphertext for another key gives different secrets, not an error (implicit rejection,
        FIPS 203); data encrypted under the right ones then cannot be decrypted.
        """
        return SharedSecrets(self._mlkem.decapsulate(ciphertext.mlkem), _exchange(self._x25519, ciphertext.x25519))


def encapsulate(public: HybridPublicKey) -> tuple[HybridCiphertext, SharedSecrets]:
    """Returns a ciphertext for `public` and the shared secrets. Generates randomness.

    Raises KemRejected for an invalid key.
    """
    try:
        mlkem = MLKEM768PublicKey.from_public_bytes(public.mlkem)
    except ValueError as error:
        raise KemRejected(
            "the ML-KEM-768 encapsulation key has a coefficient out of range (FIPS 203, 7.2)"
        ) from error
    ephemeral = X25519PrivateKey.generate()
    x25519_secret = _exchange(ephemeral, public.x25519)
    mlkem_secret, mlkem_ciphertext = mlkem.encapsulate()
    ciphertext = HybridCiphertext(mlkem_ciphertext, ephemeral.public_key().public_bytes_raw())
    return ciphertext, SharedSecrets(mlkem_secret, x25519_secret)


def validate_public_key(public: HybridPublicKey) -> None:
    """Raises KemRejected if nothing can be encrypted to this key, although its length is right."""
    encapsulate(public)


def _exchange(private: X25519PrivateKey, public: bytes) -> bytes:
    # A point of small order gives an all-zero secret, which an attacker knows (RFC 7748, 6.1).
    # The library refuses these points; the tests verify that for each of them.
    try:
        return private.exchange(X25519PublicKey.from_public_bytes(public))
    except ValueError as error:
        raise KemRejected("the X25519 public key is a point of small order") from error


def _require_size(what: str, data: bytes, size: int) -> None:
    if len(data) != size:
        raise KemRejected(f"the {what} has {len(data)} bytes, not {size}")
