"""The ciphertexts of Vault's transit engine, for key versions that were moved from there. Pure.

K is the version's key, and L its length:

    plain       key = K
    derived     D = HKDF-SHA256(K, no salt, info = context); key = D[:L]
    convergent  the same key; nonce = HMAC-SHA256(D[L:L+32], plaintext)[:12]
    output      nonce (12) || AEAD(key, nonce, plaintext, AAD) || tag (16)

The output names neither its format nor its version, and does not commit to the key.
"""

import hmac

from cryptography.exceptions import InvalidTag

from qkms.crypto.hkdf import expand, extract
from qkms.errors import CiphertextMalformed, CiphertextRejected
from qkms_node.keys.algorithms import SYMMETRIC
from qkms_node.keys.errors import InputRefused
from qkms_node.keys.schemes.data import AEADS
from qkms_node.keys.secret import VersionSecret

NONCE_BYTES = 12
OVERHEAD = NONCE_BYTES + 16


class VaultCipher:
    """Encrypts and decrypts under one version. `context`: of a derived key; empty for any other."""

    def __init__(self, algorithm: str, material: VersionSecret, context: bytes = b"") -> None:
        key = bytes(SYMMETRIC[algorithm].key(material))
        self._nonce_key = b""
        if context:
            derived = expand(extract(b"", key), context, len(key) + 32)
            key, self._nonce_key = derived[: len(key)], derived[len(key) :]
        self._aead = AEADS[algorithm](key)

    def encrypt(self, plaintext: bytes, aad: bytes, nonce: bytes) -> bytes:
        """Encrypts with a `nonce` of 12 fresh random bytes."""
        return nonce + self._aead.encrypt(nonce, plaintext, aad)

    def encrypt_convergent(self, plaintext: bytes, aad: bytes) -> bytes:
        """Encrypts with a nonce that depends on context and plaintext alone. Raises InputRefused.

        Two AADs with one plaintext would share the nonce, which reveals the authentication key.
        """
        if not self._nonce_key:
            raise InputRefused("context", "is missing, which a convergent key needs")
        if aad:
            raise InputRefused(
                "associated_data",
                "would reuse a nonce with this convergent version from Vault; rotate the key first",
            )
        return self.encrypt(plaintext, b"", hmac.digest(self._nonce_key, plaintext, "sha256")[:NONCE_BYTES])

    def decrypt(self, ciphertext: bytes, aad: bytes) -> bytes:
        """Raises CiphertextMalformed or CiphertextRejected."""
        if len(ciphertext) < OVERHEAD:
            raise CiphertextMalformed(f"has {len(ciphertext)} bytes; one from Vault has at least {OVERHEAD}")
        try:
            return self._aead.decrypt(ciphertext[:NONCE_BYTES], ciphertext[NONCE_BYTES:], aad)
        except InvalidTag:
            raise CiphertextRejected("the ciphertext does not verify") from None
