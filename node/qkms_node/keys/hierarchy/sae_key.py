"""Wraps SAE keys under the root of an epoch, for the ledger.

    k      = HKDF-Expand(KEK_e, LP(label, key_ID, master, LP(slave, ...), e), 32)
    wrapped = AES-256-GCM(k, nonce 0, key)

The key is random and not derived, so erasing its wrapped form destroys it. Each key_ID is new, so each `k` is used
once and the fixed nonce is safe. The parties are bound: a key moved to a record of other parties cannot be
unwrapped.

A fresh key also needs a random secret `s` of its own, with HKDF-Extract(s, KEK_e) in place of KEK_e. Each node
that may deliver the key gets `s` as a share, under a QKD key `q` that serves nothing else:

    share = AES-256-GCM(HKDF(q, LP(share label, key_ID, key_ID of q, drawing node, receiving node)), nonce 0, s)
"""

from dataclasses import dataclass

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from qkms.crypto import labels
from qkms.crypto.hkdf import expand, extract
from qkms_node.keys.errors import WrapRejected
from qkms_node.keys.secret import KeyEncryptionKey, QkdSecret

_NONCE = bytes(12)
OVERHEAD = 16
"""The number of bytes that wrapping adds to the key."""


@dataclass(frozen=True)
class SaeKeyBinding:
    """The parameters that a wrapped SAE key is bound to. `key_id` is a new UUID; the parties are SAE ids."""

    key_id: str
    master: str
    slaves: tuple[str, ...]
    epoch: int


@dataclass(frozen=True)
class ShareBinding:
    """The parameters that a share is bound to. `drawer` and `receiver` are node ids."""

    key_id: str
    qkd_key_id: str
    drawer: str
    receiver: str


def wrap_sae_key(kek: KeyEncryptionKey, key: bytes, bound: SaeKeyBinding, secret: bytes = b"") -> bytes:
    """Wraps a key; the result is 16 bytes longer. `secret`: 32 bytes, for a fresh key."""
    return _cipher(kek, bound, secret).encrypt(_NONCE, key, None)


def unwrap_sae_key(kek: KeyEncryptionKey, sealed: bytes, bound: SaeKeyBinding, secret: bytes = b"") -> bytes:
    """The inverse of `wrap_sae_key`. Raises WrapRejected."""
    try:
        return _cipher(kek, bound, secret).decrypt(_NONCE, sealed, None)
    except InvalidTag as error:
        raise WrapRejected(f"saeKeys/{bound.key_id} cannot be unwrapped under root epoch {bound.epoch}") from error


def wrap_share(qkd_key: QkdSecret, secret: bytes, bound: ShareBinding) -> bytes:
    """Wraps the secret of a fresh key for one node."""
    return _share_cipher(qkd_key, bound).encrypt(_NONCE, secret, None)


def unwrap_share(qkd_key: QkdSecret, share: bytes, bound: ShareBinding) -> bytes:
    """The inverse of `wrap_share`. Raises WrapRejected."""
    try:
        return _share_cipher(qkd_key, bound).decrypt(_NONCE, share, None)
    except InvalidTag as error:
        problem = f"QKD key {bound.qkd_key_id} differs between {bound.drawer} and {bound.receiver}"
        raise WrapRejected(problem) from error


def _share_cipher(qkd_key: QkdSecret, bound: ShareBinding) -> AESGCM:
    info = labels.lp(labels.SAE_KEY_SHARE, bound.key_id, bound.qkd_key_id, bound.drawer, bound.receiver)
    return AESGCM(expand(extract(b"", qkd_key.reveal()), info, 32))


def _cipher(kek: KeyEncryptionKey, bound: SaeKeyBinding, secret: bytes) -> AESGCM:
    slaves = labels.lp(*bound.slaves)
    info = labels.lp(labels.SAE_KEY_SEAL, bound.key_id, bound.master, slaves, bound.epoch)
    return AESGCM(expand(extract(secret, kek.reveal()) if secret else kek.reveal(), info, 32))
