"""Use cases for protocols whose callers may hold the material of a key themselves: KMIP, and Vault's export.

All need an exportable key. AES-GCM uses the material directly, so that a caller who gets the key can decrypt
without the cluster. Whoever may export the key could do the same, so `keys.export` suffices as well.
"""

import secrets

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from qkms_node.errors import InvalidField
from qkms_node.keys.algorithms import ALGORITHMS, SYMMETRIC, WITH_HMAC_KEY
from qkms_node.keys.importing import encode_material
from qkms_node.keys.scheme import SymmetricScheme
from qkms_node.service.crypto.admission import KeyUseCases
from qkms_node.service.crypto.encryption import require_context
from qkms_node.service.crypto.macs import read_hmac_key
from qkms_node.service.keys.import_export import require_exportable
from qkms_node.service.keys.versions import Usable
from qkms_node.service.ledger.freshness import LINEARIZABLE

NONCE_BYTES, TAG_BYTES = 12, 16


class ExportableKeys(KeyUseCases):
    """Exports material in clear, and uses it for plain AES-GCM. Methods raise QkmsError."""

    def export(self, principal: str, key_id: str, number: int, *, hmac_key: bool = False) -> bytes:
        """Returns the material of a version. `hmac_key`: the key of its HMACs instead."""
        selection, _ = self._admit(principal, "keys.export", key_id, number, LINEARIZABLE)
        used = self._versions.to_process(selection, WITH_HMAC_KEY if hmac_key else ALGORITHMS, "export")
        require_exportable(used.key)
        if hmac_key:
            return read_hmac_key(used)
        return bytes(encode_material(used.key.algorithm, used.material))

    def encrypt(
        self, principal: str, key_id: str, number: int, plaintext: bytes, aad: bytes, nonce: bytes
    ) -> tuple[bytes, bytes, bytes]:
        """Returns ciphertext, nonce and tag. The nonce is random unless the caller gives one.

        Encrypting a ciphertext under its own nonce decrypts it, so giving one needs that permission too.
        """
        selection, _ = self._admit(principal, "crypto.encrypt", key_id, number, None, implied_by="keys.export")
        if nonce:
            self._guard.still(principal, "crypto.decrypt", key_id, (), selection.grade, implied_by="keys.export")
        used = self._versions.to_protect(selection, SYMMETRIC, "encrypt")
        require_context(used, {})
        cipher, nonce = _cipher(used), nonce or secrets.token_bytes(NONCE_BYTES)
        try:
            encrypted = cipher.encrypt(nonce, plaintext, aad)
        except ValueError:
            raise InvalidField("IV/counter/nonce", "must have 8 to 128 bytes") from None
        return encrypted[:-TAG_BYTES], nonce, encrypted[-TAG_BYTES:]

    def decrypt(
        self, principal: str, key_id: str, number: int, ciphertext: bytes, aad: bytes, nonce: bytes, tag: bytes
    ) -> bytes:
        """The inverse of `encrypt`."""
        selection, _ = self._admit(principal, "crypto.decrypt", key_id, number, None, implied_by="keys.export")
        cipher = _cipher(self._versions.to_process(selection, SYMMETRIC, "decrypt"))
        try:
            if len(tag) != TAG_BYTES:
                raise InvalidTag
            return cipher.decrypt(nonce, ciphertext + tag, aad)
        except (InvalidTag, ValueError):
            raise InvalidField("data", "does not verify: it was altered", code="CIPHERTEXT_REJECTED") from None


def _cipher(used: Usable[SymmetricScheme]) -> AESGCM:
    require_exportable(used.key)
    return AESGCM(used.scheme.key(used.material))
