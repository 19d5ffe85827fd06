"""Root envelopes: the root of an epoch wrapped for one node under QKD, ML-KEM-768 and X25519.

    PRK = HKDF-Extract(salt = psk or 32 zero bytes, IKM = ss_MLKEM768 || ss_X25519)
    k   = HKDF-Expand(PRK, LP(label, cluster, epoch, leader, node, key_ID,
                              SHA-256(LP(both public keys, both ciphertexts))), 32)
    wrapped = AES-256-GCM(k, nonce 0, root)

Each `k` is used once, so the fixed nonce is safe. The root stays secret as long as
the QKD key, ML-KEM-768 or X25519 is unbroken. The envelope does not authenticate its
sender: the ledger decides who may stage a root, and the caller checks the commitment.
"""

import hashlib
from dataclasses import dataclass

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from qkms.crypto import labels
from qkms.crypto.hkdf import expand, extract
from qkms.crypto.kem import HybridCiphertext, HybridPrivateKey, HybridPublicKey, SharedSecrets, encapsulate
from qkms.errors import InvalidInput, KemRejected
from qkms_node.keys.errors import EnvelopeRejected
from qkms_node.keys.secret import QkdSecret, RootSecret

__all__ = ["Binding", "EnvelopeRejected", "RootEnvelope", "unwrap_root", "wrap_root"]

_NONCE = bytes(12)
_NO_PSK = bytes(32)


@dataclass(frozen=True)
class Binding:
    """The parameters that an envelope is bound to; `qkd_key_id` is empty without a QKD key."""

    cluster_id: str
    epoch: int
    leader_id: str
    node_id: str
    qkd_key_id: str


@dataclass(frozen=True)
class RootEnvelope:
    """The ciphertexts of both key agreements and the wrapped root (48 bytes: root and GCM tag). Public."""

    ciphertext: HybridCiphertext
    sealed: bytes


def wrap_root(root: RootSecret, bound: Binding, public: HybridPublicKey, psk: QkdSecret | None) -> RootEnvelope:
    """Wraps `root` to the holder of `public`; `psk` is the QKD key between leader and node.

    Generates randomness (`qkms.crypto.kem.encapsulate`). Raises KemRejected for an invalid public key,
    and InvalidInput unless `psk` is given exactly when `bound` names a QKD key.
    """
    _check_pair(bound, psk)
    ciphertext, secrets = encapsulate(public)
    key = _envelope_key(secrets, psk, bound, public, ciphertext)
    return RootEnvelope(ciphertext, AESGCM(key).encrypt(_NONCE, root.reveal(), None))


def unwrap_root(
    envelope: RootEnvelope, bound: Binding, private: HybridPrivateKey, psk: QkdSecret | None
) -> RootSecret:
    """Unwraps `envelope` and returns the root. Raises EnvelopeRejected, and InvalidInput like `wrap_root`.

    The key_ID of the QKD key is bound, so removing it (a downgrade to PQC) makes the envelope
    unreadable.
    """
    _check_pair(bound, psk)
    try:
        secrets = private.decapsulate(envelope.ciphertext)
        cipher = AESGCM(_envelope_key(secrets, psk, bound, private.public, envelope.ciphertext))
        return RootSecret.filled(lambda buffer: cipher.decrypt_into(_NONCE, envelope.sealed, None, buffer))
    except (InvalidTag, KemRejected, ValueError) as error:
        raise EnvelopeRejected(
            f"the root envelope of epoch {bound.epoch} for node {bound.node_id} cannot be unwrapped: "
            "leader and node hold different keys, or it was altered"
        ) from error


def _check_pair(bound: Binding, psk: QkdSecret | None) -> None:
    if (psk is None) != (bound.qkd_key_id == ""):
        raise InvalidInput("a root envelope must name a QKD key exactly when it is wrapped under one")


def _envelope_key(
    secrets: SharedSecrets,
    psk: QkdSecret | None,
    bound: Binding,
    public: HybridPublicKey,
    ciphertext: HybridCiphertext,
) -> bytes:
    prk = extract(psk.reveal() if psk is not None else _NO_PSK, secrets.mlkem + secrets.x25519)
    # Bind the keys and ciphertexts, because variants of them can give the same secret:
    # X25519, for example, ignores the top bit of a public key.
    exchange = hashlib.sha256(labels.lp(public.mlkem, public.x25519, ciphertext.mlkem, ciphertext.x25519)).digest()
    info = labels.lp(
        labels.ROOT_ENVELOPE,
        bound.cluster_id,
        bound.epoch,
        bound.leader_id,
        bound.node_id,
        bound.qkd_key_id,
        exchange,
    )
    return expand(prk, info, 32)
