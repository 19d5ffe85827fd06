"""The ciphertexts of the XKS API: AES-256-GCM with a new key for every message.

`ciphertextMetadata` has 20 bytes, the most that AWS stores: format 1, key version (4, big-endian), salt (15). The
message key depends on the salt, so nonces never repeat under one key however many messages there are.
"""

import hashlib
from collections.abc import Mapping
from dataclasses import dataclass

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from qkms.crypto import labels
from qkms.crypto.hkdf import expand
from qkms_node.errors import QkmsError
from qkms_node.keys.algorithms import SYMMETRIC
from qkms_node.keys.schemes.scheme import Scheme
from qkms_node.ledger.keys.records import VersionRecord
from qkms_node.service.crypto.admission import KeyUseCases
from qkms_node.service.crypto.encryption import require_context
from qkms_node.service.crypto.formats import has_vault_format, is_convergent, require_native
from qkms_node.service.keys.versions import Selection, Usable

FORMAT = 1
SALT_BYTES = 15
NONCE_BYTES = 12
TAG_BYTES = 16
METADATA_BYTES = 5 + SALT_BYTES
ALGORITHM = "AES_256_GCM"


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
    if len(content) != METADATA_BYTES or content[0] != FORMAT or not any(content[1:5]):
        raise Altered
    return int.from_bytes(content[1:5], "big"), content[5:]


def encrypt(key: bytes, plaintext: bytes, aad: bytes, header: bytes, nonce: bytes) -> Parts:
    """Encrypts with a message key."""
    encrypted = AESGCM(key).encrypt(nonce, plaintext, _build_aad(aad, header))
    return Parts(encrypted[:-TAG_BYTES], header, nonce, encrypted[-TAG_BYTES:])


def decrypt(key: bytes, parts: Parts, aad: bytes) -> bytes:
    """Decrypts. Raises Altered."""
    try:
        return AESGCM(key).decrypt(parts.nonce, parts.ciphertext + parts.tag, _build_aad(aad, parts.metadata))
    except InvalidTag:
        raise Altered from None


def integrity(parts: Parts, aad: bytes) -> bytes:
    """The ciphertext data integrity value, by which AWS notices damage on the way."""
    return hashlib.sha256(aad + parts.metadata + parts.nonce + parts.ciphertext + parts.tag).digest()


def _build_aad(aad: bytes, header: bytes) -> bytes:
    """Joins the caller's AAD and the header, each after its length, so that neither can pass for part of the
    other.
    """
    return len(aad).to_bytes(2, "big") + aad + bytes((len(header),)) + header


class MessageKeys(KeyUseCases):
    """Derives a key from a key version, a context and a salt. The key must not leave this process."""

    def to_encrypt(
        self, principal: str, key_id: str, context: Mapping[str, str], salt: bytes
    ) -> tuple[bytes, VersionRecord]:
        """The key for a new message, under the primary version. Raises QkmsError."""
        selection, _ = self._admit(principal, "crypto.encrypt", key_id, 0, None, context)
        used = self._to_protect(selection, context)
        return _message_key(used, context, salt), used.version

    def to_decrypt(
        self, principal: str, key_id: str, number: int, context: Mapping[str, str], salt: bytes
    ) -> bytes:
        """The key of a message under version `number`. Raises QkmsError, Altered."""
        selection, _ = self._admit(principal, "crypto.decrypt", key_id, number, None, context)
        self._require_algorithm(selection)
        used = self._versions.to_process(selection, SYMMETRIC, "decrypt")
        if has_vault_format(used.version):
            raise Altered
        return _message_key(used, context, salt)

    def can_encrypt(self, key_id: str, context: Mapping[str, str]) -> bool:
        """Whether the key's state and settings let `to_encrypt` succeed. The caller authorizes the question.

        Raises QkmsError if the key never can, or if this node cannot tell.
        """
        selection = self._versions.select(key_id)
        self._require_algorithm(selection)
        try:
            self._to_protect(selection, context)
        except QkmsError as error:
            if error.retry_after_s is not None or error.code == "INTERNAL":
                raise
            return False
        return True

    def _to_protect(self, selection: Selection, context: Mapping[str, str]) -> Usable[Scheme]:
        self._require_algorithm(selection)
        used = self._versions.to_protect(selection, SYMMETRIC, "encrypt")
        require_native(used, "encrypt")
        require_context(used, context)
        return used

    def _require_algorithm(self, selection: Selection) -> None:
        key = selection.key
        if key is not None and (key.algorithm != ALGORITHM or is_convergent(key)):
            kind = "is convergent" if key.algorithm == ALGORITHM else f"has algorithm {key.algorithm}"
            advice = f"XKS needs a key with {ALGORITHM} and random nonces"
            raise QkmsError("ALGORITHM_UNSUITABLE", f"keys/{key.key_id} {kind}; {advice}")


def _message_key(used: Usable[Scheme], context: Mapping[str, str], salt: bytes) -> bytes:
    return expand(used.derived.encryption_key(context), labels.lp(labels.MESSAGE_KEY, salt), 32)
