"""The salt of a key version, which keeps a stolen ledger from confirming guesses of material that a user chose.

    salted check value = 0x01 || HMAC-SHA-256(salt, LP(label, check value))[:16]
    wrapped salt       = AES-SIV(HKDF-Expand(KEK_e, LP(label, key, version, e), 64), salt)

The salt is random, and as secret as the material. It is wrapped on its own, so that the mark of a compromise can
keep it when the material is erased, and still recognize that material (`ledger.keys.copies`).
"""

import hmac

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESSIV

from qkms.crypto import labels
from qkms.crypto.hkdf import expand
from qkms_node.keys.errors import WrapRejected
from qkms_node.keys.secret import SALT_BYTES, KeyEncryptionKey, VersionSalt

CHECK_BYTES = 16
WRAPPED_SALT_BYTES = SALT_BYTES + 16
_SALTED = b"\x01"
SALTED_EXTRA_BYTES = WRAPPED_SALT_BYTES + len(_SALTED)
"""By how much a salt makes a version's record longer."""


def is_salted(check_value: bytes) -> bool:
    """Whether a check value depends on a salt."""
    return len(check_value) == len(_SALTED) + CHECK_BYTES and check_value.startswith(_SALTED)


def salt_check_value(unsalted: bytes, salt: VersionSalt | None) -> bytes:
    """The check value that a version has with this salt, or without one."""
    if salt is None:
        return unsalted
    message = labels.lp(labels.SALTED_CHECK_VALUE, unsalted)
    return _SALTED + hmac.digest(salt.reveal(), message, "sha256")[:CHECK_BYTES]


def wrap_salt(kek: KeyEncryptionKey, salt: VersionSalt, key_id: str, version: int, epoch: int) -> bytes:
    """Returns WRAPPED_SALT_BYTES bytes."""
    return _cipher(kek, key_id, version, epoch).encrypt(salt.reveal(), None)


def unwrap_salt(kek: KeyEncryptionKey, wrapped: bytes, key_id: str, version: int, epoch: int) -> VersionSalt:
    """Unwraps the salt, which is at the end of a wrapped version. Raises WrapRejected."""
    try:
        return VersionSalt(_cipher(kek, key_id, version, epoch).decrypt(wrapped[-WRAPPED_SALT_BYTES:], None))
    except (InvalidTag, ValueError) as error:
        raise WrapRejected(
            f"keys/{key_id}/versions/{version} cannot be unwrapped under root epoch {epoch}"
        ) from error


def _cipher(kek: KeyEncryptionKey, key_id: str, version: int, epoch: int) -> AESSIV:
    return AESSIV(expand(kek.reveal(), labels.lp(labels.SALT_WRAP, key_id, version, epoch), 64))
