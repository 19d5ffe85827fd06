"""Encrypts data to a hybrid public key: ML-KEM-768 and X25519 together.

    PRK    = HKDF-Extract(salt = a shared secret or 32 zero bytes, IKM = ss_MLKEM768 || ss_X25519)
    k      = HKDF-Expand(PRK, LP(label, SHA-256(LP(both public keys, both ciphertexts)), purpose...), 32)
    output = ML-KEM ciphertext (1088) || X25519 public key (32) || AES-256-GCM(k, nonce 0, payload)

Each `k` is used once, so the fixed nonce is safe. The purpose is bound: data encrypted for
one purpose cannot be decrypted for another. It stays secret as long as ML-KEM-768 or X25519
is secure, or the shared secret is unknown. The sender is not authenticated, so the recipient
must validate the content.
"""

import hashlib

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from qkms.crypto import labels
from qkms.crypto.hkdf import expand, extract
from qkms.crypto.kem import (
    MLKEM_CIPHERTEXT_BYTES,
    X25519_BYTES,
    HybridCiphertext,
    HybridPrivateKey,
    HybridPublicKey,
    SharedSecrets,
    encapsulate,
)
from qkms.errors import KemRejected, SealedRejected

Purpose = tuple[bytes | str | int, ...]

OVERHEAD = MLKEM_CIPHERTEXT_BYTES + X25519_BYTES + 16
"""The number of bytes that encryption adds to the payload: 1136."""
_X25519_END = MLKEM_CIPHERTEXT_BYTES + X25519_BYTES
_NONCE = bytes(12)


def encrypt_to(
    public: HybridPublicKey, payload: bytes | memoryview, purpose: Purpose, secret: bytes = b""
) -> bytes:
    """Encrypts `payload` to `public`. With a `secret`, decryption needs that too.

    Generates randomness. Raises KemRejected for an invalid key.
    """
    ciphertext, secrets = encapsulate(public)
    key = _derive_key(secrets, public, ciphertext, purpose, secret)
    return ciphertext.mlkem + ciphertext.x25519 + AESGCM(key).encrypt(_NONCE, payload, None)


def decrypt_with(private: HybridPrivateKey, sealed: bytes, purpose: Purpose, secret: bytes = b"") -> bytes:
    """The inverse of `encrypt_to`. Raises SealedRejected if an argument differs or `sealed` was altered."""
    try:
        ciphertext = HybridCiphertext(sealed[:MLKEM_CIPHERTEXT_BYTES], sealed[MLKEM_CIPHERTEXT_BYTES:_X25519_END])
        key = _derive_key(private.decapsulate(ciphertext), private.public, ciphertext, purpose, secret)
        return AESGCM(key).decrypt(_NONCE, sealed[_X25519_END:], None)
    except (InvalidTag, KemRejected) as error:
        raise SealedRejected("it cannot be decrypted: it is for another key or purpose, or was altered") from error


def _derive_key(
    secrets: SharedSecrets, public: HybridPublicKey, ciphertext: HybridCiphertext, purpose: Purpose, secret: bytes
) -> bytes:
    exchange = hashlib.sha256(labels.lp(public.mlkem, public.x25519, ciphertext.mlkem, ciphertext.x25519)).digest()
    prk = extract(secret or bytes(32), secrets.mlkem + secrets.x25519)
    return expand(prk, labels.lp(labels.SEALED_TO, exchange, *purpose), 32)
