"""The session key schedule: derives hybrid keys shared by two services; used at both ends.

    th   = SHA-256(LP of label, suite, session id, id_i, id_r, epoch, LP of the QKD key ids,
                   ek_M, ct_M, x_i, x_r, n_i, n_r)
    PRK  = HKDF-Extract(salt = psk, IKM = ss_M || ss_X)
    keys = HKDF-Expand(PRK, LP(label, suite, th), 128)
    tag  = HMAC-SHA-256(k_confirm, LP(label, party, th))

The keys stay secret from an attacker between the sites as long as the psk (rooted in
QKD), ML-KEM-768 or X25519 is secure. This relies on HMAC being a dual PRF; there is no
formal proof. Each end sends a tag and checks the other's before it uses a key.

Every node of the cluster knows the psk, so the keys alone do not authenticate the other
end: a node could hold one session with each of them. Therefore each end signs

    LP(label, party, th, its tag)

with the key of its certificate, and appends the signature to its tag. `th` binds suite,
session id, both principals, offer and answer. The tag requires the psk, and so binds the
cluster whose root the psk is derived from. Older releases accept only the tag, so an end
that signs says so in its nonce, which looks random to them.

Pure, except for the encapsulation in `Responder` (see `qkms.crypto.kem`): key pair and nonces
are arguments. The caller transports offers, answers and tags, and checks certificates.
"""

import hashlib
import hmac
from dataclasses import dataclass
from enum import Enum

from qkms.crypto import labels
from qkms.crypto.hkdf import Octets, expand, extract
from qkms.crypto.kem import HybridCiphertext, HybridPrivateKey, HybridPublicKey, SharedSecrets, encapsulate
from qkms.errors import InvalidInput, SessionRejected
from qkms.redacted import Redacted

__all__ = [
    "FINGERPRINT_BYTES",
    "MAX_TAG_BYTES",
    "NONCE_BYTES",
    "NONCE_SEED_BYTES",
    "PSK_BYTES",
    "SUITE",
    "TAG_BYTES",
    "Answer",
    "Initiator",
    "Offer",
    "Parameters",
    "Party",
    "Responder",
    "SessionKeys",
    "SessionRejected",
    "check_tag",
    "confirm_tag",
    "derive_keys",
    "fingerprint",
    "proven",
    "signer_nonce",
    "signs",
    "transcript_hash",
]

SUITE = 1
"""MLKEM768_X25519_SHA256, as numbered in the protocol."""

NONCE_BYTES = 32
NONCE_SEED_BYTES = 24
TAG_BYTES = 32
MAX_TAG_BYTES = 32_768
"""The maximum size of a tag followed by its proof: a signature and a certificate chain."""
PSK_BYTES = 32
FINGERPRINT_BYTES = 16


class Party(Enum):
    """The two ends of a session."""

    INITIATOR = "initiator"
    RESPONDER = "responder"


@dataclass(frozen=True)
class Offer:
    """The initiator's message: its public keys and a nonce of 32 bytes. Raises SessionRejected."""

    public: HybridPublicKey
    nonce: bytes

    def __post_init__(self) -> None:
        _check_nonce("offer", self.nonce)


@dataclass(frozen=True)
class Answer:
    """The responder's message: ML-KEM ciphertext, X25519 key and a nonce of 32 bytes. Raises SessionRejected."""

    ciphertext: HybridCiphertext
    nonce: bytes

    def __post_init__(self) -> None:
        _check_nonce("answer", self.nonce)


@dataclass(frozen=True)
class Parameters:
    """The parameters of a session that both ends know, besides offer and answer.

    `qkd_key_ids` are those of the root epoch that the psk is derived from, in any order. They
    are bound so that one psk cannot replace another (dependent-key attacks).
    Raises SessionRejected for a suite that this release does not support.
    """

    session_id: str
    initiator: str
    responder: str
    epoch: int
    qkd_key_ids: tuple[str, ...]
    suite: int = SUITE

    def __post_init__(self) -> None:
        if self.suite != SUITE:
            raise SessionRejected(f"session suite {self.suite} is unknown; this release supports suite {SUITE}")


@dataclass(frozen=True, repr=False, eq=False)
class SessionKeys(Redacted):
    """Four keys of 32 bytes: one per direction, one for confirmation, one for deriving further keys."""

    initiator_to_responder: bytes
    responder_to_initiator: bytes
    confirm: bytes
    exporter: bytes


def transcript_hash(parameters: Parameters, offer: Offer, answer: Answer) -> bytes:
    """SHA-256 (32 bytes) of everything both ends agreed on. Raises InvalidInput for a part over 65535 bytes."""
    return hashlib.sha256(
        labels.lp(
            labels.SESSION_TRANSCRIPT,
            parameters.suite,
            parameters.session_id,
            parameters.initiator,
            parameters.responder,
            parameters.epoch,
            labels.lp(*sorted(parameters.qkd_key_ids)),
            offer.public.mlkem,
            answer.ciphertext.mlkem,
            offer.public.x25519,
            answer.ciphertext.x25519,
            offer.nonce,
            answer.nonce,
        )
    ).digest()


def derive_keys(psk: Octets, secrets: SharedSecrets, suite: int, th: bytes) -> SessionKeys:
    """Derives the session's keys from the psk, both shared secrets and the transcript hash, 32 bytes each.

    Raises InvalidInput if `psk` has another length, because HMAC would silently pad a short one.
    """
    if len(psk) != PSK_BYTES:
        raise InvalidInput(f"a psk must have {PSK_BYTES} bytes, not {len(psk)}")
    prk = extract(psk, secrets.mlkem + secrets.x25519)
    block = expand(prk, labels.lp(labels.SESSION_KEYS, suite, th), 128)
    return SessionKeys(block[:32], block[32:64], block[64:96], block[96:])


def confirm_tag(keys: SessionKeys, party: Party, th: bytes) -> bytes:
    """The tag (32 bytes) that proves that `party` holds the keys.

    The tag depends on the party, so a tag reflected to its sender is not valid there.
    """
    message = labels.lp(labels.SESSION_CONFIRM, party.value, th)
    return hmac.digest(keys.confirm, message, "sha256")


def check_tag(keys: SessionKeys, party: Party, th: bytes, tag: bytes) -> None:
    """Raises SessionRejected unless `tag` is the right tag for `party`. Constant time."""
    if not hmac.compare_digest(confirm_tag(keys, party, th), tag):
        raise SessionRejected(
            f"the {party.value}'s confirmation tag does not match: the two ends hold different keys; "
            "open a new session"
        )


def signer_nonce(seed: bytes) -> bytes:
    """A nonce (32 bytes) that announces a signature, made from NONCE_SEED_BYTES random bytes."""
    return seed + hashlib.sha256(labels.lp(labels.SESSION_SIGNER, seed)).digest()[: NONCE_BYTES - len(seed)]


def signs(nonce: bytes) -> bool:
    """Returns True if a nonce announces a signature; for a nonce of an older release, by chance once in 2^64."""
    return signer_nonce(nonce[:NONCE_SEED_BYTES]) == nonce


def proven(party: Party, th: bytes, tag: bytes) -> bytes:
    """The message that `party` signs to prove its identity.

    It includes the party, so that a signature reflected to its signer is not valid there. An attacker in
    the middle has a different transcript with each end, and cannot use the signature of one for the other.
    """
    return labels.lp(labels.SESSION_PROOF, party.value, th, tag)


def fingerprint(keys: SessionKeys) -> str:
    """32 hexadecimal digits, equal at both ends, safe to print and to compare by voice.

    With 128 bits, an attacker in the middle needs about 2^64 attempts to find two sessions
    with the same fingerprint (a collision).
    """
    return expand(keys.exporter, labels.lp(labels.SESSION_FINGERPRINT), FINGERPRINT_BYTES).hex()


class Initiator(Redacted):
    """The initiator: send `offer`, then call `finish` with the answer and the psk."""

    def __init__(self, private: HybridPrivateKey, nonce: bytes) -> None:
        self._private = private
        self.offer = Offer(private.public, nonce)

    def finish(self, parameters: Parameters, answer: Answer, psk: Octets) -> tuple[SessionKeys, bytes]:
        """Returns the keys and the transcript hash. `psk` has 32 bytes. Raises KemRejected, InvalidInput."""
        th = transcript_hash(parameters, self.offer, answer)
        return derive_keys(psk, self._private.decapsulate(answer.ciphertext), parameters.suite, th), th


class Responder(Redacted):
    """The responder: send `answer`, then call `finish` with the psk.

    Generates the randomness of its encapsulation. Raises KemRejected for an unusable offer,
    SessionRejected for a nonce that does not have 32 bytes.
    """

    def __init__(self, offer: Offer, nonce: bytes) -> None:
        ciphertext, self._secrets = encapsulate(offer.public)
        self._offer = offer
        self.answer = Answer(ciphertext, nonce)

    def finish(self, parameters: Parameters, psk: Octets) -> tuple[SessionKeys, bytes]:
        """Returns the keys and the transcript hash. `psk` has 32 bytes. Raises InvalidInput."""
        th = transcript_hash(parameters, self._offer, self.answer)
        return derive_keys(psk, self._secrets, parameters.suite, th), th


def _check_nonce(message: str, nonce: bytes) -> None:
    if len(nonce) != NONCE_BYTES:
        raise SessionRejected(f"the nonce of the {message} has {len(nonce)} bytes; it must have {NONCE_BYTES}")
