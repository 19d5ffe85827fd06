"""The ciphertexts of the XKS API: AES-256-GCM with a new key for every message. Pure.

`ciphertextMetadata` has 20 bytes, the most that AWS stores: format 1, key version (4, big-endian), salt (15). The
message key depends on the salt, so nonces never repeat under one key however many messages there are.
"""

import hashlib
from dataclasses import dataclass

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

FORMAT = 1
SALT_BYTES, NONCE_BYTES, TAG_BYTES = 15, 12, 16
METADATA_BYTES = 5 + SALT_BYTES


class Altered(Exception):
    """A ciphertext that does not verify; deliberately without details."""

    def __init__(self) -> None:
        super().__init__("the ciphertext does not verify")


@dataclass(frozen=True)
class Parts:
    """A ciphertext as the API carries it."""

    ciphertext: bytes
    metadata: bytes
    nonce: bytes
    tag: bytes


def metadata(version: int, salt: bytes) -> bytes:
    """The metadata of a new ciphertext."""
    return bytes((FORMAT,)) + version.to_bytes(4, "big") + salt


def version_and_salt(content: bytes) -> tuple[int, bytes]:
    """Reads metadata. Raises Altered."""
    if len(content) != METADATA_BYTES or content[0] != FORMAT:
        raise Altered
    return int.from_bytes(content[1:5], "big"), content[5:]


def seal(key: bytes, plaintext: bytes, aad: bytes, about: bytes, nonce: bytes) -> Parts:
    """Encrypts with a message key."""
    sealed = AESGCM(key).encrypt(nonce, plaintext, _bound(aad, about))
    return Parts(sealed[:-TAG_BYTES], about, nonce, sealed[-TAG_BYTES:])


def open_sealed(key: bytes, parts: Parts, aad: bytes) -> bytes:
    """Decrypts. Raises Altered."""
    try:
        return AESGCM(key).decrypt(parts.nonce, parts.ciphertext + parts.tag, _bound(aad, parts.metadata))
    except InvalidTag:
        raise Altered from None


def integrity(parts: Parts, aad: bytes) -> bytes:
    """The ciphertext data integrity value, by which AWS notices damage on the way."""
    return hashlib.sha256(aad + parts.metadata + parts.nonce + parts.ciphertext + parts.tag).digest()


def _bound(aad: bytes, about: bytes) -> bytes:
    """Both with their lengths, so that neither can pass for a part of the other."""
    return len(aad).to_bytes(2, "big") + aad + bytes((len(about),)) + about
