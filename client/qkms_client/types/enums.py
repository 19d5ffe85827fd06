"""Enumerations of the protocol: states, grades, roles, levels."""

from enum import IntEnum, StrEnum
from typing import Self


class _Number(IntEnum):
    """Values are the protocol's numbers; an unknown number becomes UNSPECIFIED (0)."""

    @classmethod
    def _missing_(cls, value: object) -> Self | None:
        return cls(0) if value != 0 else None

    def __str__(self) -> str:
        return self.name

    def __format__(self, spec: str) -> str:
        return format(str(self), spec)


class Level(_Number):
    """Consistency levels."""

    UNSPECIFIED = 0
    LINEARIZABLE = 1
    AT_LEAST = 2
    BOUNDED = 3
    STALE_OK = 4


class VersionFormat(_Number):
    """The format of a version's ciphertexts. VAULT: that of Vault's transit engine, where it comes from."""

    UNSPECIFIED = 0
    NATIVE = 1
    VAULT = 2


class Grade(_Number):
    """Origin of a key's secrecy: a root seeded by post-quantum key exchange, QKD or both, or imported material.

    An RSA, ECDSA or Ed25519 key from the cluster is CLASSICAL under any root, because a quantum computer could
    break it.
    """

    UNSPECIFIED = 0
    PQC = 1
    QKD = 2
    QKD_PQC = 3
    IMPORTED = 4
    CLASSICAL = 5

    def __str__(self) -> str:
        return "QKD+PQC" if self is Grade.QKD_PQC else self.name

    def satisfies(self, required: Grade) -> bool:
        """Whether this grade meets `required`. QKD and PQC do not substitute for each other."""
        if required is Grade.UNSPECIFIED or self is required:
            return True
        return self is Grade.QKD_PQC and required in (Grade.PQC, Grade.QKD)


GRADES = {"pqc": Grade.PQC, "qkd": Grade.QKD, "qkd+pqc": Grade.QKD_PQC}
"""The grades that a key or a rule can require, as commands and files name them."""


class Algorithm(StrEnum):
    """Algorithms of keys, with the calls that each supports."""

    AES_256_GCM = "AES_256_GCM"
    """encrypt, decrypt, rewrap, generate_data_key, derive_key"""
    HMAC_SHA256 = "HMAC_SHA256"
    """mac, verify_mac"""
    HMAC_SHA512 = "HMAC_SHA512"
    ED25519 = "ED25519"
    """sign, verify, get_public_key"""
    ECDSA_P256_SHA256 = "ECDSA_P256_SHA256"
    ECDSA_P384_SHA384 = "ECDSA_P384_SHA384"
    RSA_3072_PSS_SHA256 = "RSA_3072_PSS_SHA256"
    RSA_4096_PSS_SHA256 = "RSA_4096_PSS_SHA256"
    RSA_3072_OAEP_SHA256 = "RSA_3072_OAEP_SHA256"
    """encrypt (318 bytes, 446 at 4096 bits), decrypt, get_public_key"""
    RSA_4096_OAEP_SHA256 = "RSA_4096_OAEP_SHA256"
    ML_DSA_44 = "ML_DSA_44"
    ML_DSA_65 = "ML_DSA_65"
    ML_DSA_87 = "ML_DSA_87"
    SLH_DSA_SHA2_128F = "SLH_DSA_SHA2_128F"
    """sign, verify, get_public_key; experimental: the node's library for it is unaudited"""
    SLH_DSA_SHA2_192F = "SLH_DSA_SHA2_192F"
    ML_KEM_768 = "ML_KEM_768"
    """encapsulate, decapsulate, get_public_key"""
    ML_KEM_1024 = "ML_KEM_1024"
    X25519MLKEM768 = "X25519MLKEM768"
    AES_128_GCM = "AES_128_GCM"
    """like AES_256_GCM, but without leases"""
    AES_192_GCM = "AES_192_GCM"
    CHACHA20_POLY1305 = "CHACHA20_POLY1305"
    ECDSA_P521_SHA512 = "ECDSA_P521_SHA512"
    """sign, verify, get_public_key"""
    RSA_2048 = "RSA_2048"
    """sign, verify, encrypt, decrypt, get_public_key; for programs that use one key for both"""
    RSA_3072 = "RSA_3072"
    RSA_4096 = "RSA_4096"
    SECRET_DATA = "SECRET_DATA"  # noqa: S105
    """none: the bytes can only be imported and exported"""


class PublicKeyFormat(_Number):
    """Encodings of public keys."""

    UNSPECIFIED = 0
    SPKI_DER = 1
    RAW_CONCATENATION = 2


class VersionState(_Number):
    """States of a key version: NIST SP 800-57 Part 1 Rev. 5, section 7, and DESTROY_SCHEDULED."""

    UNSPECIFIED = 0
    PRE_ACTIVATION = 1
    ACTIVE = 2
    DEACTIVATED = 3
    SUSPENDED = 4
    COMPROMISED = 5
    DESTROY_SCHEDULED = 6
    DESTROYED = 7


class KeyState(_Number):
    """States of a key; a deleted key leaves its name and a tombstone."""

    UNSPECIFIED = 0
    ENABLED = 1
    DISABLED = 2
    DELETED = 3


class KeyDeletion(_Number):
    """What it takes to remove a key, besides the permission to delete it.

    GUARDED: Vault's `deletion_allowed=false`; with `keys.update`, a caller may still replace the key or disable
    its mount. LOCKED: nothing removes the key or a version until `update_key` lifts the protection.
    """

    UNSPECIFIED = 0
    OPEN = 1
    GUARDED = 2
    LOCKED = 3


class KeyRotation(_Number):
    """Where the next version of a key can come from. FIXED: nowhere, because it is a KMIP object."""

    UNSPECIFIED = 0
    FREE = 1
    BY_IMPORT = 2
    FIXED = 3


class KeyExport(_Number):
    """How the material of a key can leave the cluster. CAN_BE_ENABLED: Vault's API can make it exportable."""

    UNSPECIFIED = 0
    NEVER = 1
    CAN_BE_ENABLED = 2
    WRAPPED_ONLY = 3
    IN_CLEAR = 4


class KeyEncryption(_Number):
    """DETERMINISTIC: Vault's convergent encryption. UNSPECIFIED: the key does not encrypt."""

    UNSPECIFIED = 0
    RANDOMIZED = 1
    DETERMINISTIC = 2


class KmipState(_Number):
    """States of a KMIP object, as its client sees them."""

    UNSPECIFIED = 0
    PRE_ACTIVE = 1
    ACTIVE = 2
    DEACTIVATED = 3
    COMPROMISED = 4
    DESTROYED = 5
    DESTROYED_COMPROMISED = 6


class EventType(_Number):
    """Types of watch events."""

    UNSPECIFIED = 0
    KEY_CREATED = 1
    KEY_ROTATED = 2
    VERSION_STATE_CHANGED = 3
    ROOT_ACTIVATED = 4
    KEY_UPDATED = 5
    KEY_DELETED = 6
    MEMBER_CHANGED = 20
    LINK_ALARM_RAISED = 30
    LINK_ALARM_CLEARED = 31
    QKD_FELL_BACK = 32
    QKD_RESUMED = 33
    ROOT_REFUSED = 34
    ROOT_RELAYED = 35
    ROOT_QBER_RAISED = 36
    HISTORY_STARTED = 40


class SessionState(_Number):
    """States of a session."""

    UNSPECIFIED = 0
    OFFERED = 1
    ANSWERED = 2
    CONFIRMED = 3
    CLOSED = 4
    EXPIRED = 5


class Role(_Number):
    """A node's role in the consensus."""

    UNSPECIFIED = 0
    FOLLOWER = 1
    CANDIDATE = 2
    LEADER = 3


class MemberRole(_Number):
    """Roles of a member. A learner replicates everything but does not count for quorums."""

    UNSPECIFIED = 0
    LEARNER = 1
    VOTER = 2


class RootPolicy(_Number):
    """How root epochs are seeded: never with QKD, with QKD while it works, or only with QKD."""

    UNSPECIFIED = 0
    PQC_ONLY = 1
    PREFER_QKD = 2
    REQUIRE_QKD = 3


class EpochState(_Number):
    """States of a root epoch."""

    UNSPECIFIED = 0
    STAGED = 1
    ACTIVE = 2
    RETIRED = 3
    ABORTED = 4
    DESTROYED = 5


class LinkState(_Number):
    """States of a quantum link."""

    UNSPECIFIED = 0
    UP = 1
    DOWN = 2
    KME_UNREACHABLE = 3
    KME_ERROR = 4


class HistoryCause(_Number):
    """What started a history."""

    UNSPECIFIED = 0
    BACKUP_RESTORED = 1
    CONTINUED_ALONE = 2
    LOSS_ACCEPTED = 3
    HISTORY_KEPT = 4


class AlarmSeverity(_Number):
    """Perceived severity of ITU-T X.733, with the numbers of RFC 8632."""

    UNSPECIFIED = 0
    CLEARED = 1
    INDETERMINATE = 2
    WARNING = 3
    MINOR = 4
    MAJOR = 5
    CRITICAL = 6


class LinkAlarmKind(_Number):
    """Types of link alarms."""

    UNSPECIFIED = 0
    KME_UNREACHABLE = 1
    LINK_DOWN = 2
    QBER_HIGH = 3
    QBER_RISE = 4
    STORE_LOW = 5
    LINK_OVERLOADED = 6
    KME_ERROR = 7
    TELEMETRY_LOST = 8
