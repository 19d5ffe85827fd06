"""The recovery key of a cluster, and the text form of its shares.

    s       = 32 random bytes; never stored, only split into shares
    private = HKDF-Expand(s, LP(label, set id), 96): an ML-KEM-768 seed and an X25519 scalar
    secret  = HKDF-Expand(s, LP(label, set id), 32): the recovery secret
    tag     = HMAC-SHA256(HKDF-Expand(s, LP(label)), LP(label, set id, threshold))[:16]
    share   = Shamir over s || tag
    text    = "qkmsr1-" || base32 in groups of 8 of
              (set id (8) || threshold (1) || x (1) || share (48) || checksum (6))

The public key is in the ledger, and the root of every epoch is wrapped to it. The recovery
secret is in the ledger too, under a root. It protects roots with QKD against an attacker who
breaks the public key. The checksum detects typing errors in one share. The tag detects shares
that do not belong together, before the result is used. Randomness is an argument.
"""

import base64
import hashlib
import hmac
from collections.abc import Sequence
from dataclasses import dataclass

from qkms.crypto import labels, shamir
from qkms.crypto.hkdf import expand
from qkms.crypto.hybrid_encryption import Purpose
from qkms.crypto.kem import MLKEM_SEED_BYTES, X25519_BYTES, HybridPrivateKey
from qkms.errors import InvalidInput, SharesRejected
from qkms.plurals import count_of, pluralise
from qkms.redacted import Redacted

SECRET_BYTES = 32
SET_ID_BYTES = 8
TAG_BYTES = 16
SHARED_BYTES = SECRET_BYTES + TAG_BYTES
PREFIX = "qkmsr1-"
_GROUP = 8
_CHECKSUM_BYTES = 6
_HEAD = SET_ID_BYTES + 2
_BINARY = _HEAD + SHARED_BYTES + _CHECKSUM_BYTES
CHARACTERS = -(-_BINARY * 8 // 5)
"""The length of a share's text, without its prefix and hyphens."""


@dataclass(frozen=True, repr=False, eq=False)
class RecoveryShare(Redacted):
    """One share. `set_id`: the id of the recovery key (hexadecimal); `x`: the number of the share."""

    set_id: str
    threshold: int
    x: int
    data: bytes


@dataclass(frozen=True, repr=False, eq=False)
class RecoveryKey(Redacted):
    """A recovery key and its recovery secret, as reconstructed from the shares."""

    set_id: str
    threshold: int
    private: HybridPrivateKey
    secret: bytes


def root_purpose(cluster_id: str, set_id: str, epoch: int) -> Purpose:
    """The purpose that a root is bound to when it is wrapped to the recovery key for the ledger."""
    return (labels.RECOVERY_ROOT, cluster_id, set_id, epoch)


def handover(cluster_id: str, set_id: str, epoch: int, node_id: str) -> Purpose:
    """The purpose that a root is bound to when it is rewrapped from the recovery key to a node."""
    return (labels.RECOVERY_HANDOVER, cluster_id, set_id, epoch, node_id)


def make_shares(
    secret: bytes, set_id: bytes, threshold: int, count: int, coefficients: bytes
) -> tuple[RecoveryKey, list[RecoveryShare]]:
    """Creates a recovery key and its shares from fresh random bytes.

    `secret`: 32 bytes; `set_id`: 8 bytes; `coefficients`: (threshold - 1) * 48 bytes. Raises InvalidInput
    for other lengths, and unless 2 <= threshold <= count <= 255.
    """
    if len(secret) != SECRET_BYTES or len(set_id) != SET_ID_BYTES:
        raise InvalidInput(f"a shared value must have {SECRET_BYTES} bytes and a set id {SET_ID_BYTES}")
    name = set_id.hex()
    shares = shamir.split(secret + _tag(secret, name, threshold), threshold, count, coefficients)
    return _key(secret, name, threshold), [RecoveryShare(name, threshold, x, d) for x, d in shares.items()]


def join_shares(shares: Sequence[RecoveryShare]) -> RecoveryKey:
    """Reconstructs the recovery key from at least `threshold` shares of one set. Raises SharesRejected."""
    if not shares:
        raise SharesRejected("no recovery shares were given")
    first = shares[0]
    sets = sorted({share.set_id for share in shares})
    if len(sets) > 1:
        raise SharesRejected(f"the shares belong to different sets ({', '.join(sets)}); give shares of one set")
    by_x: dict[int, bytes] = {}
    for share in shares:
        if share.threshold != first.threshold or not hmac.compare_digest(
            by_x.setdefault(share.x, share.data), share.data
        ):
            raise SharesRejected(f"two shares of set {first.set_id} contradict each other; one of them is forged")
    if len(by_x) < first.threshold:
        raise SharesRejected(
            f"{count_of(len(by_x), 'share', 'different shares')} of set {first.set_id} "
            f"{pluralise(len(by_x), 'was', 'were')} given; {first.threshold} are required"
        )
    shared = shamir.combine(by_x)
    secret, tag = shared[:SECRET_BYTES], shared[SECRET_BYTES:]
    if not hmac.compare_digest(tag, _tag(secret, first.set_id, first.threshold)):
        raise SharesRejected(
            f"the shares of set {first.set_id} do not belong together: one was altered or forged; try other shares"
        )
    return _key(secret, first.set_id, first.threshold)


def share_text(share: RecoveryShare) -> str:
    """Encodes a share as text that can be printed and typed: letters, digits and hyphens."""
    body = bytes.fromhex(share.set_id) + bytes([share.threshold, share.x]) + share.data
    encoded = base64.b32encode(body + _checksum(body)).decode().rstrip("=").lower()
    return PREFIX + "-".join(encoded[i : i + _GROUP] for i in range(0, len(encoded), _GROUP))


def is_cut_short(text: str) -> bool:
    """Whether a text has fewer characters than a share, as the first line of one that was wrapped."""
    return len("".join(text.split())[len(PREFIX) :].replace("-", "")) < CHARACTERS


def read_share(text: str) -> RecoveryShare:
    """The inverse of `share_text`; ignores case, spaces and hyphens. Raises SharesRejected."""
    plain = "".join(text.split()).lower()
    if not plain.startswith(PREFIX):
        raise SharesRejected(f"this is not a recovery share; recovery shares begin with {PREFIX}")
    encoded = plain.removeprefix(PREFIX).replace("-", "").upper()
    try:
        data = base64.b32decode(encoded + "=" * (-len(encoded) % 8))
    except ValueError:
        # Not chained: the original exception gives access to the share.
        raise SharesRejected("this recovery share has an invalid character; type it again") from None
    body, checksum = data[:-_CHECKSUM_BYTES], data[-_CHECKSUM_BYTES:]
    # The last character has unused bits. Accept only one spelling, so that every typing error is detected.
    is_canonical = base64.b32encode(data).decode().rstrip("=") == encoded
    if not is_canonical or len(data) != _BINARY or not hmac.compare_digest(checksum, _checksum(body)):
        raise SharesRejected("this recovery share has a typing error or is incomplete; type it again")
    threshold, x = body[SET_ID_BYTES], body[SET_ID_BYTES + 1]
    if x == 0 or threshold < 2:
        raise SharesRejected("this recovery share has an invalid number or threshold")
    return RecoveryShare(body[:SET_ID_BYTES].hex(), threshold, x, body[_HEAD:])


def _key(secret: bytes, set_id: str, threshold: int) -> RecoveryKey:
    seed = expand(secret, labels.lp(labels.RECOVERY_KEY, set_id), MLKEM_SEED_BYTES + X25519_BYTES)
    symmetric = expand(secret, labels.lp(labels.RECOVERY_SECRET, set_id), SECRET_BYTES)
    return RecoveryKey(set_id, threshold, HybridPrivateKey.from_bytes(seed), symmetric)


def _tag(secret: bytes, set_id: str, threshold: int) -> bytes:
    key = expand(secret, labels.lp(labels.RECOVERY_CHECK), 32)
    return hmac.digest(key, labels.lp(labels.RECOVERY_CHECK, set_id, threshold), "sha256")[:TAG_BYTES]


def _checksum(body: bytes) -> bytes:
    return hashlib.sha256(labels.lp(labels.RECOVERY_CHECKSUM, body)).digest()[:_CHECKSUM_BYTES]
