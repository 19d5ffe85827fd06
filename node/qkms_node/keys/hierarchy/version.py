"""Wraps key versions under the key encryption key of an epoch.

    wrapped = nonce (12) || AES-256-GCM(KEK_e, nonce, K_v, AAD = LP(label, key, version, algorithm, e))

A version with a salt (`keys.hierarchy.salt`) has the wrapped salt after both its AAD and its wrapped form.

K_v is random and not derived, so that erasing a version's wrapped bytes destroys it,
and a new epoch only requires rewrapping. For an asymmetric algorithm it is the private
half; the public half (SubjectPublicKeyInfo) is in the ledger in clear, bound by the
check value. The nonce is random (NIST SP 800-38D, 8.2.2): a cluster stays far below
2^32 wraps per epoch.
"""

import hmac
from contextlib import suppress
from dataclasses import dataclass

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from qkms.crypto import labels
from qkms.crypto.hkdf import expand
from qkms.errors import InvalidInput
from qkms_node.keys.errors import CheckValueMismatch, WrapRejected
from qkms_node.keys.hierarchy.salt import CHECK_BYTES, WRAPPED_SALT_BYTES, salt_check_value, unwrap_salt, wrap_salt
from qkms_node.keys.secret import KeyEncryptionKey, VersionSecret

__all__ = [
    "CheckValueMismatch",
    "VersionBinding",
    "WrapRejected",
    "check_value",
    "check_version",
    "unsalted_check_value",
    "unwrap_version",
    "wrap_version",
]

NONCE_BYTES = 12
TAG_BYTES = 16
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
    """Wraps a version; the result is 28 bytes longer than its material, or 60 with a salt.

    `nonce` is 12 fresh random bytes; raises InvalidInput for any other length.
    """
    if len(nonce) != NONCE_BYTES:
        raise InvalidInput(f"a wrap nonce must have {NONCE_BYTES} bytes, not {len(nonce)}")
    salt = (
        b"" if material.salt is None else wrap_salt(kek, material.salt, bound.key_id, bound.version, bound.epoch)
    )
    return nonce + AESGCM(kek.reveal()).encrypt(nonce, material.reveal(), bound.aad() + salt) + salt


def unwrap_version(kek: KeyEncryptionKey, wrapped: bytes, bound: VersionBinding) -> VersionSecret:
    """Unwraps the material of a version, and its salt if it has one. Raises WrapRejected."""
    with suppress(WrapRejected):  # the tag tells the two forms apart
        return _decrypt(kek, wrapped, bound, b"")
    salt = unwrap_salt(kek, wrapped, bound.key_id, bound.version, bound.epoch)
    material = _decrypt(kek, wrapped[:-WRAPPED_SALT_BYTES], bound, wrapped[-WRAPPED_SALT_BYTES:])
    material.salt = salt
    return material


def _decrypt(kek: KeyEncryptionKey, wrapped: bytes, bound: VersionBinding, wrapped_salt: bytes) -> VersionSecret:
    cipher = AESGCM(kek.reveal())
    aad = bound.aad() + wrapped_salt
    nonce, sealed = wrapped[:NONCE_BYTES], wrapped[NONCE_BYTES:]
    try:
        size = len(sealed) - TAG_BYTES
        return VersionSecret.filled(lambda buffer: cipher.decrypt_into(nonce, sealed, aad, buffer), size)
    except (InvalidTag, ValueError) as error:
        raise WrapRejected(
            f"keys/{bound.key_id}/versions/{bound.version} cannot be unwrapped under root epoch {bound.epoch}"
        ) from error


def check_value(material: VersionSecret, key_id: str, version: int, public_key: bytes = b"") -> bytes:
    """A one-way check value (public) that lets nodes verify that they hold the same material.

    It also covers the public half, so that a node notices a replaced public key in its ledger
    when it unwraps the version.
    """
    return salt_check_value(unsalted_check_value(material, key_id, version, public_key), material.salt)


def unsalted_check_value(material: VersionSecret, key_id: str, version: int, public_key: bytes = b"") -> bytes:
    """The check value without the material's salt. It confirms guesses, so store it only for random material."""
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
