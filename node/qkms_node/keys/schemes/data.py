"""Encrypts data under a key version and derives keys from it.

    K_ctx = HKDF-Expand(K_v, LP(label, algorithm, key, version, H(context)), 32)

K_ctx encrypts the data of one context (`qkms.crypto.ciphertext`). Derived keys have their own label, so a service
that receives one cannot decrypt data that was encrypted under the same version and context.
"""

import hashlib
from collections.abc import Mapping

from cryptography.hazmat.primitives.ciphers.aead import AESGCM, ChaCha20Poly1305

from qkms.crypto import labels
from qkms.crypto.ciphertext import Cipher, MakeAead
from qkms.crypto.hkdf import HASH_BYTES, Expander, expand
from qkms.errors import InvalidInput
from qkms_node.keys.secret import VersionSecret

HMAC_CONTEXT = {"purpose": "hmac"}
DERIVED_BYTES = range(16, 1025)
"""Allowed lengths of a derived key, in bytes."""
AEADS: Mapping[str, MakeAead] = {
    "AES_256_GCM": AESGCM,
    "AES_128_GCM": lambda key: AESGCM(key[:16]),
    "AES_192_GCM": lambda key: AESGCM(key[:24]),
    "CHACHA20_POLY1305": ChaCha20Poly1305,
}
"""Builds the cipher of each symmetric algorithm from a key of 32 bytes. AES-128 and AES-192 use its start."""
_USUAL_LENGTH = labels.lp(HASH_BYTES)


def context_hash(context: Mapping[str, str]) -> bytes:
    """SHA-256 (32 bytes) of LP(label, name, value, ...) with the pairs sorted by the UTF-8 bytes of the name.

    Independent of the order of `context`. Raises InvalidInput for a name or value over 65535
    bytes or not valid Unicode.
    """
    pairs = sorted(context.items())  # by code point, which is the order of the UTF-8 bytes
    return hashlib.sha256(labels.lp(labels.CONTEXT, *sum(pairs, ()))).digest()


class ContextKeys:
    """The keys that one version derives. Keeps the last cipher and the HMAC key until `forget`.

    `key_id`: the one that the version's data is bound to (`keys.origin`).
    """

    def __init__(self, material: VersionSecret, algorithm: str, key_id: str, version: int) -> None:
        self._material = material
        self._names = algorithm, key_id, version
        # LP(label, algorithm, key, version, H(context)) up to the hash, whose length is fixed.
        self._info = labels.lp(labels.ENCRYPTION_KEY, *self._names) + HASH_BYTES.to_bytes(2, "big")
        self._derived_info = labels.lp(labels.DERIVED_KEY, *self._names) + HASH_BYTES.to_bytes(2, "big")
        self._last: tuple[Mapping[str, str], Cipher] | None = None
        self._expander: Expander | None = None
        self._hmac_key = b""

    def encryption_key(self, context: Mapping[str, str]) -> bytes:
        """K_ctx, which encrypts the data of one context. Raises InvalidInput like `context_hash`."""
        self._expander = self._expander or Expander(self._material.reveal())
        return self._expander.first_block(self._info + context_hash(context))

    def cipher(self, context: Mapping[str, str]) -> Cipher:
        """The cipher under K_ctx."""
        if self._last is None or self._last[0] != context:
            self._last = dict(context), Cipher(self.encryption_key(context), AEADS[self._names[0]])
        return self._last[1]

    def derive(self, context: Mapping[str, str], length: int = 32) -> bytes:
        """See `derive_key`."""
        if length != HASH_BYTES:
            return derive_key(self._material, *self._names, context, length)
        self._expander = self._expander or Expander(self._material.reveal())
        return self._expander.first_block(self._derived_info + context_hash(context) + _USUAL_LENGTH)

    def hmac_key(self) -> bytes:
        """The key with which a key for encryption computes HMACs: the derived key of HMAC_CONTEXT."""
        self._hmac_key = self._hmac_key or self.derive(HMAC_CONTEXT)
        return self._hmac_key

    def forget(self) -> None:
        """Drops the keys."""
        self._last = None
        self._expander = None
        self._hmac_key = b""


def derive_key(
    material: VersionSecret,
    algorithm: str,
    key_id: str,
    version: int,
    context: Mapping[str, str],
    length: int = 32,
) -> bytes:
    """Derives a key of `length` bytes (16 to 1024) from a version for a context, to hand to a service.

    The length is part of the derivation, so a longer key does not reveal shorter ones. Raises
    InvalidInput for any other length, and like `context_hash`.
    """
    if length not in DERIVED_BYTES:
        raise InvalidInput(f"length is {length} bytes; it must be {DERIVED_BYTES[0]} to {DERIVED_BYTES[-1]}")
    info = labels.lp(labels.DERIVED_KEY, algorithm, key_id, version, context_hash(context), length)
    return expand(material.reveal(), info, length)
