"""Loads ML-KEM and ML-DSA on first use, so that the rest of the SDK works with an older `cryptography`.

Code that the SDK imports gets these algorithms from here. Nothing falls back to a classical algorithm.
"""

from typing import TYPE_CHECKING

import cryptography

from qkms.errors import LibraryTooOld

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.asymmetric.mldsa import MLDSA65PublicKey
    from cryptography.hazmat.primitives.asymmetric.mlkem import MLKEM768PrivateKey, MLKEM768PublicKey

FIRST_RELEASE = 48
"""Release 47 has the modules, but its wheels lack the algorithms."""


def require_post_quantum(algorithm: str) -> None:
    """Raises LibraryTooOld unless `cryptography` has ML-KEM and ML-DSA."""
    if int(cryptography.__version__.partition(".")[0]) < FIRST_RELEASE:
        raise LibraryTooOld(
            f"this operation uses {algorithm}, which cryptography {cryptography.__version__} lacks; "
            f"run pip install --upgrade 'cryptography>={FIRST_RELEASE}' pyopenssl"
        )


def generate_mlkem768() -> "MLKEM768PrivateKey":
    """Generates a key pair. Raises LibraryTooOld."""
    require_post_quantum("ML-KEM")
    from cryptography.hazmat.primitives.asymmetric.mlkem import MLKEM768PrivateKey

    return MLKEM768PrivateKey.generate()


def load_mlkem768_seed(seed: bytes) -> "MLKEM768PrivateKey":
    """Raises ValueError and LibraryTooOld."""
    require_post_quantum("ML-KEM")
    from cryptography.hazmat.primitives.asymmetric.mlkem import MLKEM768PrivateKey

    return MLKEM768PrivateKey.from_seed_bytes(seed)


def load_mlkem768_public(public: bytes) -> "MLKEM768PublicKey":
    """Raises ValueError and LibraryTooOld."""
    require_post_quantum("ML-KEM")
    from cryptography.hazmat.primitives.asymmetric.mlkem import MLKEM768PublicKey

    return MLKEM768PublicKey.from_public_bytes(public)


def load_mldsa65_public(public: bytes) -> "MLDSA65PublicKey":
    """Raises ValueError and LibraryTooOld."""
    require_post_quantum("ML-DSA")
    from cryptography.hazmat.primitives.asymmetric.mldsa import MLDSA65PublicKey

    return MLDSA65PublicKey.from_public_bytes(public)
