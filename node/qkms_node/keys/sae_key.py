"""Wraps SAE keys under the root of an epoch, for the ledger.

    k      = HKDF-Expand(KEK_e, LP(label, key_ID, master, LP(slave, ...), e), 32)
    wrapped = AES-256-GCM(k, nonce 0, key)

The key is random and not derived, so erasing its wrapped form destroys it. Each key_ID is new, so each `k` is used
once and the fixed nonce is safe. The parties are bound: a key moved to a record of other parties cannot be
unwrapped.
"""

from dataclasses import dataclass

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from qkms.crypto import labels
from qkms.crypto.hkdf import expand
from qkms_node.keys.errors import WrapRejected
from qkms_node.keys.secret import KeyEncryptionKey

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


def wrap_sae_key(kek: KeyEncryptionKey, key: bytes, bound: SaeKeyBinding) -> bytes:
    """Wraps a key; the result is 16 bytes longer."""
    return _cipher(kek, bound).encrypt(_NONCE, key, None)


def unwrap_sae_key(kek: KeyEncryptionKey, sealed: bytes, bound: SaeKeyBinding) -> bytes:
    """The inverse of `wrap_sae_key`. Raises WrapRejected."""
    try:
        return _cipher(kek, bound).decrypt(_NONCE, sealed, None)
    except InvalidTag as error:
        raise WrapRejected(f"saeKeys/{bound.key_id} cannot be unwrapped under root epoch {bound.epoch}") from error


def _cipher(kek: KeyEncryptionKey, bound: SaeKeyBinding) -> AESGCM:
    slaves = labels.lp(*bound.slaves)
    info = labels.lp(labels.SAE_KEY_SEAL, bound.key_id, bound.master, slaves, bound.epoch)
    return AESGCM(expand(kek.reveal(), info, 32))
