"""Wraps key versions under the key encryption key of an epoch.

    wrapped = nonce (12) || AES-256-GCM(KEK_e, nonce, K_v, AAD = LP(label, key, version, algorithm, e))

K_v is random and not derived, so that erasing a version's wrapped bytes destroys it,
and a new epoch only requires rewrapping. For an asymmetric algorithm it is the private
half; the public half (SubjectPublicKeyInfo) is in the ledger in clear, bound by the
check value. The nonce is random (NIST SP 800-38D, 8.2.2): a cluster stays far below
2^32 wraps per epoch.
"""

import hmac
from dataclasses import dataclass

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from qkms.crypto import labels
from qkms.crypto.hkdf import expand
from qkms.errors import InvalidInput
from qkms_node.keys.errors import CheckValueMismatch, WrapRejected
from qkms_node.keys.secret import KeyEncryptionKey, VersionSecret

__all__ = [
    "CheckValueMismatch",
    "VersionBinding",
    "WrapRejected",
    "check_value",
    "check_version",
    "unwrap_version",
    "wrap_version",
]

NONCE_BYTES = 12
TAG_BYTES = 16
CHECK_BYTES = 16
# The input of the HMAC inside HKDF-Expand. Its MAC under an HMAC-SHA-256 key equals the key of the check value.
CHECK_KEY_INPUT = labels.lp(labels.CHECK_VALUE) + b"\x01"


@dataclass(frozen=True)
class VersionBinding:
    """The parameters that a wrapped version is bound to; with others it cannot be unwrapped."""

    key_id: str
    version: int
    algorithm: str
    epoch: int

    def aad(self) -> bytes:
        """The additional authenticated data of the wrap."""
        return labels.lp(labels.VERSION_WRAP, self.key_id, self.version, self.algorithm, self.epoch)


def wrap_version(kek: KeyEncryptionKey, material: VersionSecret, bound: VersionBinding, nonce: bytes) -> bytes:
    """Wraps a version; the result is 28 bytes longer than its material.

    `nonce` is 12 fresh random bytes; raises InvalidInput for any other length.
    """
    if len(nonce) != NONCE_BYTES:
        raise InvalidInput(f"a wrap nonce must have {NONCE_BYTES} bytes, not {len(nonce)}")
    return nonce + AESGCM(kek.reveal()).encrypt(nonce, material.reveal(), bound.aad())


def unwrap_version(kek: KeyEncryptionKey, wrapped: bytes, bound: VersionBinding) -> VersionSecret:
    """Unwraps the material of a version. Raises WrapRejected."""
    cipher, aad = AESGCM(kek.reveal()), bound.aad()
    nonce, sealed = wrapped[:NONCE_BYTES], wrapped[NONCE_BYTES:]
    try:
        size = len(sealed) - TAG_BYTES
        return VersionSecret.filled(lambda buffer: cipher.decrypt_into(nonce, sealed, aad, buffer), size)
    except (InvalidTag, ValueError) as error:
        raise WrapRejected(
            f"keys/{bound.key_id}/versions/{bound.version} cannot be unwrapped under root epoch {bound.epoch}"
        ) from error


def check_value(material: VersionSecret, key_id: str, version: int, public_key: bytes = b"") -> bytes:
    """A one-way check value (16 public bytes) that lets nodes verify that they hold the same material.

    It also covers the public half, so that a node notices a replaced public key in its ledger
    when it unwraps the version.
    """
    key = expand(material.reveal(), labels.lp(labels.CHECK_VALUE), 32)
    parts = (key_id, version, public_key) if public_key else (key_id, version)
    return hmac.digest(key, labels.lp(labels.CHECK_VALUE, *parts), "sha256")[:CHECK_BYTES]


def check_version(material: VersionSecret, key_id: str, version: int, public_key: bytes, expected: bytes) -> None:
    """Raises CheckValueMismatch unless material and public half match the check value. Constant time."""
    if not hmac.compare_digest(check_value(material, key_id, version, public_key), expected):
        raise CheckValueMismatch(
            f"keys/{key_id}/versions/{version}: material and public key do not match their check value; "
            "this node's ledger was altered, or the version was wrapped incorrectly"
        )
