"""Results of calls, as frozen records, and the enumerations of the protocol.

Times are aware datetimes in UTC; sizes are in bytes unless the name says bits. `header` describes the state that
an answer was read from, and is ignored in comparisons. Results that hold a secret are in `secret`.
"""

from dataclasses import dataclass, field
from datetime import datetime, timedelta

from qkms_client.types.crypto import Encrypted, Mac, PublicKey, Rewrapped, Signature, Verification
from qkms_client.types.enums import (
    AlarmSeverity,
    Algorithm,
    EpochState,
    EventType,
    Grade,
    KeyState,
    Level,
    LinkAlarmKind,
    LinkState,
    MemberRole,
    PublicKeyFormat,
    Role,
    SessionState,
    VersionState,
)
from qkms_client.types.header import Header
from qkms_client.types.links import Link, LinkAlarm, LinkKme, LinkSample


@dataclass(frozen=True)
class Key:
    """A key's public record. `max_qber`: a fraction; 0: any QBER is allowed. `required_context`: names that the
    context of new ciphertexts, data keys and derived keys must have. `allow_leases`: see `leased_key`."""

    name: str
    algorithm: str
    primary_version: int
    version_count: int
    create_time: datetime | None
    required_grade: Grade
    max_staleness: timedelta
    labels: dict[str, str]
    etag: str
    revision: int
    state: KeyState = KeyState.ENABLED
    staged_version: int = 0
    rotation_period: timedelta | None = None
    next_rotation_time: datetime | None = None
    min_decrypt_version: int = 0
    min_encrypt_version: int = 0
    deletion_protection: bool = False
    exportable: bool = False
    allow_compromised_decrypt: bool = False
    delete_time: datetime | None = None
    prefer_qkd: bool = False
    refuse_relays: bool = False
    max_qber: float = 0.0
    replayed: bool = field(default=False, compare=False)
    header: Header | None = field(default=None, compare=False, repr=False)
    required_context: tuple[str, ...] = ()
    allow_leases: bool = False

    @property
    def key_id(self) -> str:
        """The name without its collection."""
        return self.name.removeprefix("keys/")


@dataclass(frozen=True)
class Staging:
    """Evidence that a staged version is valid: the voters that opened it, and the revision that each had applied.

    `rejected`: voters that could not open it after its activation, with the reason.
    """

    revision: int
    stage_time: datetime | None
    activate_after_time: datetime | None
    voters: tuple[str, ...]
    confirmed: dict[str, int]
    validate_time: datetime | None
    rejected: dict[str, str] = field(default_factory=dict)


@dataclass(frozen=True)
class KeyVersion:
    """A key version's public record, including the origin of its secrecy.

    `relayed`: whether it is or was under a root epoch whose QKD keys passed relays. `qber`: the highest QBER of
    those epochs.
    """

    name: str
    version: int
    state: VersionState
    grade: Grade
    root_epoch: int
    create_time: datetime | None
    activate_time: datetime | None
    destroy_time: datetime | None
    qkd_key_ids: tuple[str, ...]
    staging: Staging | None = None
    compromise_time: datetime | None = None
    reason: str = ""
    relayed: bool = False
    qber: float = 0.0
    replayed: bool = field(default=False, compare=False)
    header: Header | None = field(default=None, compare=False, repr=False)


@dataclass(frozen=True)
class Activation:
    """The result of an activation: the key, and its new primary version.

    `already_active`: the version was already primary, and nothing changed.
    """

    key: Key
    version: KeyVersion
    replayed: bool
    already_active: bool
    request_id: str
    header: Header | None = field(default=None, compare=False, repr=False)


@dataclass(frozen=True)
class ImportParameters:
    """A one-time public key to wrap material with. RSA: SubjectPublicKeyInfo in DER; ML-KEM: 1,184 bytes.

    `name` is sent back with the wrapped material, and is the purpose for which it is wrapped.
    """

    name: str
    method: int
    public_key: bytes
    expire_time: datetime | None
    replayed: bool = field(default=False, compare=False)
    header: Header | None = field(default=None, compare=False, repr=False)


@dataclass(frozen=True)
class Rotation:
    """The result of a rotation: the key, and its new primary version.

    `replayed`: the same request had already taken effect, and nothing changed this time.
    """

    key: Key
    version: KeyVersion
    replayed: bool
    request_id: str
    header: Header | None = field(default=None, compare=False, repr=False)


@dataclass(frozen=True)
class KeyEvent:
    """An event of a key, the root, a member or a link. `severity`: of a link alarm."""

    revision: int
    type: EventType
    name: str
    version: int
    state: VersionState
    time: datetime | None
    severity: AlarmSeverity = AlarmSeverity.UNSPECIFIED


@dataclass(frozen=True)
class Session:
    """The public state of a session."""

    name: str
    state: SessionState
    initiator: str
    responder: str
    grade: Grade
    root_epoch: int
    qkd_key_ids: tuple[str, ...]
    create_time: datetime | None
    expire_time: datetime | None
    header: Header | None = field(default=None, compare=False, repr=False)

    @property
    def session_id(self) -> str:
        """The name without its collection."""
        return self.name.removeprefix("sessions/")


@dataclass(frozen=True)
class Member:
    """A member of the cluster as the answering node sees it.

    `role`: the intended role; UNSPECIFIED: it is being removed. `acting_role`: its role in that node's log.
    `joined`: its public keys are known. `behind`: the number of log entries that it lacks. `trouble`: why its
    change is pending. Only the leader knows the last two. `qkd_sealed`: whether all Raft traffic between the two
    nodes is sealed under QKD keys inside TLS; None for the answering node itself.
    """

    id: str
    rpc_address: str
    connected: bool
    raft_address: str = ""
    sae_id: str = ""
    role: MemberRole = MemberRole.UNSPECIFIED
    acting_role: MemberRole = MemberRole.UNSPECIFIED
    joined: bool = False
    holds_root: bool = False
    added_by: str = ""
    add_time: datetime | None = None
    behind: int | None = None
    trouble: str = ""
    qkd_sealed: bool | None = None


@dataclass(frozen=True)
class MemberChange:
    """A recorded change of a member or of the leadership. The leader carries it out; see list_members.

    `replayed`: the same request had already taken effect.
    """

    node_id: str
    replayed: bool
    request_id: str
    header: Header | None = field(default=None, compare=False, repr=False)


@dataclass(frozen=True)
class RootEpoch:
    """A root epoch's public record. `fallback`: why it has no QKD keys although the root policy prefers them.

    `relays`: KMEs that saw a QKD key of this epoch in clear, as far as KMEs report it. `qber`: the highest QBER of
    the links that delivered those keys, as a fraction. 1: a KME does not report it; 0: no QKD keys.
    """

    epoch: int
    state: EpochState
    grade: Grade
    qkd_key_ids: tuple[str, ...]
    confirmed_by: tuple[str, ...]
    stage_time: datetime | None
    activate_time: datetime | None
    reason: str
    fallback: str = ""
    relays: tuple[str, ...] = ()
    qber: float = 0.0


@dataclass(frozen=True)
class SealStatus:
    """How a node is sealed. `stored`: whether it has a root store on disk, which opens with its secret."""

    mode: str
    sealed: bool
    reason: str
    needs_secret: bool
    stored: bool


@dataclass(frozen=True)
class EpochUse:
    """A root epoch in use, with the number of key versions, open sessions and waiting encryptor keys under it."""

    epoch: int
    state: EpochState
    grade: Grade
    version_count: int
    session_count: int
    recoverable: bool
    sae_key_count: int = 0
    relays: tuple[str, ...] = ()
    qber: float = 0.0


@dataclass(frozen=True)
class NodeStatus:
    """A node's view of itself. Nodes at the same `revision` have the same `state_digest`.

    `version`: the node's release. `cluster_version`: the version of commands and records that all members can
    read; 0 if the node runs release `c338fb7`.
    """

    node_id: str
    cluster_id: str
    role: Role
    term: int
    commit_index: int
    applied_index: int
    revision: int
    state_digest: bytes
    root: RootEpoch | None
    open_epochs: tuple[int, ...]
    seeding: str
    members: tuple[Member, ...]
    key_count: int
    version: str
    start_time: datetime | None
    seal: SealStatus | None = None
    epoch_uses: tuple[EpochUse, ...] = ()
    recovery_set_id: str = ""
    certificate_expire_time: datetime | None = None
    warnings: tuple[str, ...] = ()
    enrol_address: str = ""
    crypto_address: str = ""
    audit: str = ""
    cluster_version: int = 0
    signs: bool = False
    header: Header | None = field(default=None, compare=False, repr=False)


@dataclass(frozen=True)
class RootRotation:
    """An accepted request for a new root epoch, which becomes active once a quorum has confirmed it."""

    expected_epoch: int
    replayed: bool
    request_id: str
    header: Header | None = field(default=None, compare=False, repr=False)


__all__ = [
    "Activation",
    "AlarmSeverity",
    "Algorithm",
    "Encrypted",
    "EpochState",
    "EpochUse",
    "EventType",
    "Grade",
    "Header",
    "ImportParameters",
    "Key",
    "KeyEvent",
    "KeyState",
    "KeyVersion",
    "Level",
    "Link",
    "LinkAlarm",
    "LinkAlarmKind",
    "LinkKme",
    "LinkSample",
    "LinkState",
    "Mac",
    "Member",
    "MemberChange",
    "MemberRole",
    "NodeStatus",
    "PublicKey",
    "PublicKeyFormat",
    "Rewrapped",
    "Role",
    "RootEpoch",
    "RootRotation",
    "Rotation",
    "SealStatus",
    "Session",
    "SessionState",
    "Signature",
    "Staging",
    "Verification",
    "VersionState",
]
