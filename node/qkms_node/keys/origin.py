"""Describes a key version that has protected data elsewhere, so that this data stays usable. Pure."""

from enum import IntEnum

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESSIV

from qkms.crypto import labels
from qkms.crypto.hkdf import expand, extract
from qkms_node.keys.errors import WrapRejected
from qkms_node.keys.secret import VersionSalt, VersionSecret


class Format(IntEnum):
    """The format of a version's ciphertexts, and the way its keys are derived."""

    NATIVE = 1
    VAULT = 2


class Origin(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True, gc=False):
    """How a version protected data before it was imported.

    A version without an origin has the native format, and was made under its own key id.

    Attributes:
        key_id: For a native version that was restored under another id, the original id, to which its data is
            bound.
        hmac_key: Vault's separate HMAC key, as `wrap_hmac_key` returns it. A key of type hmac has none.
    """

    format: Format
    key_id: str = ""
    hmac_key: bytes = b""


def wrap_hmac_key(material: VersionSecret, hmac_key: bytes) -> bytes:
    """Encrypts Vault's HMAC key under a version's material (AES-SIV, RFC 5297); the result has 16 more bytes.

    It needs no rewrapping for a new root epoch, and becomes useless when the version is destroyed.
    """
    return _cipher(material).encrypt(hmac_key, None)


def unwrap_hmac_key(material: VersionSecret, wrapped: bytes) -> bytes:
    """The inverse of `wrap_hmac_key`. Raises WrapRejected."""
    try:
        return _cipher(material).decrypt(wrapped, None)
    except InvalidTag:
        raise WrapRejected("the HMAC key of a version was altered, or belongs to another version") from None


def change_salt(material: VersionSecret, salt: VersionSalt | None, origin: Origin | None) -> bytes:
    """Sets the salt of `material`, and returns the origin's HMAC key wrapped again for the new salt.

    The result is empty if there is no HMAC key. Raises WrapRejected.
    """
    hmac_key = unwrap_hmac_key(material, origin.hmac_key) if origin and origin.hmac_key else b""
    material.salt = salt
    return hmac_key and wrap_hmac_key(material, hmac_key)


def _cipher(material: VersionSecret) -> AESSIV:
    # Without the salt, the tag would confirm a guess of the material.
    salt = b"" if material.salt is None else bytes(material.salt.reveal())
    # The material is the message of the extraction, so no MAC or derived key of the version equals this key.
    key = extract(labels.HMAC_KEY_WRAP + salt, material.reveal())
    return AESSIV(expand(key, labels.lp(labels.HMAC_KEY_WRAP), 64))
