"""Encrypts the traffic between two nodes, one direction at a time, inside TLS under a key from their QKD link.

    PRK    = HKDF-Extract(salt = QKD key, IKM = nonce of the sender (32) || nonce of the receiver (32))
    k      = HKDF-Expand(PRK, LP(label, cluster, sender, receiver, key_ID), 32)
    record = AES-256-GCM(k, nonce = number of the record, 12 bytes big-endian, AAD = label)
    proof  = HKDF-Expand(HKDF-Extract(salt = QKD key, IKM = nonce of the sender),
                         LP(proof label, cluster, sender, receiver, key_ID), 32)

Both nonces are new for each connection, so that one QKD key can serve several connections without repeating a
(k, nonce) pair. The record number is not sent, so records must be decrypted in the order in which they were
encrypted; a repeated or reordered record, or one after a lost record, is rejected. The proof shows the receiver
that both nodes hold the same key before anything is encrypted under it. Otherwise a KME that delivers a different
key would cut the nodes off from each other. There is no forward secrecy within the lifetime of a QKD key. See
`consensus.net.encrypted_frames` for the framing of records.
"""

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from qkms.crypto import labels
from qkms.crypto.hkdf import expand, extract
from qkms.errors import InvalidInput
from qkms_node.keys.errors import LinkRecordRejected
from qkms_node.keys.secret import QkdSecret

NONCE_BYTES = 32
PROOF_BYTES = 32
# The limit of NIST SP 800-38D for blocks under one key is far higher; a record of 1.25 MiB has 2^16.3 blocks.
MAX_RECORDS = 1 << 32

_AAD = labels.lp(labels.NODE_LINK)


def key_proof(
    secret: QkdSecret, *, cluster_id: str, sender: str, receiver: str, key_id: str, sender_nonce: bytes
) -> bytes:
    """The sender's proof that it holds the key, 32 bytes; reveals nothing else about it. Raises SecretWiped."""
    # The input is shorter than a cipher's and the label differs, so the proof is independent of record keys.
    prk = extract(secret.reveal(), sender_nonce)
    return expand(prk, labels.lp(labels.NODE_LINK_PROOF, cluster_id, sender, receiver, key_id), PROOF_BYTES)


class LinkCipher:
    """Encrypts or decrypts the records of one direction of a connection."""

    def __init__(
        self,
        secret: QkdSecret,
        *,
        cluster_id: str,
        sender: str,
        receiver: str,
        key_id: str,
        sender_nonce: bytes,
        receiver_nonce: bytes,
    ) -> None:
        """Raises InvalidInput if a nonce is not 32 bytes long, SecretWiped."""
        if len(sender_nonce) != NONCE_BYTES or len(receiver_nonce) != NONCE_BYTES:
            raise InvalidInput(f"a nonce of a node link must have {NONCE_BYTES} bytes")
        prk = extract(secret.reveal(), sender_nonce + receiver_nonce)
        info = labels.lp(labels.NODE_LINK, cluster_id, sender, receiver, key_id)
        self._cipher = AESGCM(expand(prk, info, 32))
        self._number = 0

    def seal(self, plain: bytes) -> bytes:
        """Encrypts the next record, 16 bytes longer than `plain`. Raises InvalidInput after 2^32 records."""
        return self._cipher.encrypt(self._next(), plain, _AAD)

    def open(self, record: bytes) -> bytes:
        """The inverse of `seal`, in the same order. After LinkRecordRejected, every further record fails."""
        try:
            return self._cipher.decrypt(self._next(), record, _AAD)
        except InvalidTag as error:
            self._number = MAX_RECORDS
            raise LinkRecordRejected(
                "a record encrypted under the QKD key cannot be decrypted: it was altered or repeated, an earlier "
                "one was lost, or the peer uses another key"
            ) from error

    def _next(self) -> bytes:
        if self._number >= MAX_RECORDS:
            raise InvalidInput("this node link key can no longer be used; use a new one")
        number = self._number
        self._number = self._number + 1
        return number.to_bytes(12, "big")
