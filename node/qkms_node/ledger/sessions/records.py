"""Records of sessions between two services, and of the keys that encryptors (SAEs) draw and collect."""

from enum import IntEnum

from msgspec import UNSET, UnsetType

from qkms_node.keys.grade import Grade
from qkms_node.ledger.records import Record

PROOF_UNIT_BYTES = 4096


class SessionState(IntEnum):
    """Life cycle of a session between two services."""

    OFFERED = 1
    ANSWERED = 2
    CONFIRMED = 3
    CLOSED = 4
    EXPIRED = 5


class OfferRecord(Record, frozen=True):
    """The initiator's public values, of 1184, 32 and 32 bytes."""

    mlkem_public: bytes
    x25519_public: bytes
    nonce: bytes


class AnswerRecord(Record, frozen=True):
    """The responder's public values, of 1088, 32 and 32 bytes."""

    mlkem_ciphertext: bytes
    x25519_public: bytes
    nonce: bytes


class SessionRecord(Record, frozen=True):
    """One session between two principals; the cluster holds none of its secrets."""

    session_id: str
    suite: int
    initiator: str
    responder: str
    state: SessionState
    grade: Grade
    epoch: int
    qkd_key_ids: tuple[str, ...]
    offer: OfferRecord
    create_ms: int
    expire_ms: int
    answer: AnswerRecord | None = None
    initiator_tag: bytes = b""
    responder_tag: bytes = b""


def weigh_proof(tag: bytes) -> int:
    """For how many further sessions a tag with its proof counts against `limits.max_sessions`.

    That is none for a classical certificate, and three for an ML-DSA-65 certificate with its intermediate.
    """
    return len(tag) // PROOF_UNIT_BYTES


class ShareRecord(Record, frozen=True):
    """The secret of a fresh key, wrapped for one node under a QKD key (`keys.hierarchy.sae_key`).

    In a tombstone, `wrapped` is empty.
    """

    node_id: str
    qkd_key_id: str
    wrapped: bytes


class FreshRecord(Record, frozen=True):
    """The node that drew the QKD keys of a fresh key, and a share for each node that can deliver it."""

    drawer: str
    shares: tuple[ShareRecord, ...]


class SaeKeyRecord(Record, frozen=True):
    """A key that `master` drew for `slaves`. They are named by their SAE ids, and `key_id` is a UUID.

    Attributes:
        collected: The slaves that have collected the key, each with the id of its request.
        sealed: The key, wrapped under the root of `epoch` (`keys.hierarchy.sae_key`). Once every slave has
            collected the key or it has expired, this is empty and the record is a tombstone.
        fresh: Set for a fresh key. Needs cluster version 13.
    """

    key_id: str
    master: str
    slaves: tuple[str, ...]
    collected: dict[str, str]
    size_bits: int
    grade: Grade
    epoch: int
    sealed: bytes
    create_ms: int
    expire_ms: int
    fresh: FreshRecord | UnsetType = UNSET
