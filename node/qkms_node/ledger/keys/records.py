"""Records of keys, key versions and pending imports; key material is wrapped under a root epoch."""

from enum import IntEnum
from typing import Annotated

import msgspec
from msgspec.structs import replace

from qkms_node.keys.algorithms import find_cluster_version
from qkms_node.keys.grade import Grade
from qkms_node.keys.hierarchy.salt import is_salted
from qkms_node.keys.origin import Origin
from qkms_node.ledger.kmip.records import KmipRecord
from qkms_node.ledger.records import Record
from qkms_node.ledger.since import Since, SinceByValue

AlgorithmName = Annotated[str, SinceByValue(find_cluster_version)]
CheckValue = Annotated[bytes, Since(13, when=is_salted)]


class VersionState(IntEnum):
    """Key states of NIST SP 800-57 Part 1 Rev. 5, section 7, plus DESTROY_SCHEDULED."""

    PRE_ACTIVATION = 1
    ACTIVE = 2
    DEACTIVATED = 3
    SUSPENDED = 4
    COMPROMISED = 5
    DESTROY_SCHEDULED = 6
    DESTROYED = 7


class PartnerRecord(Record, frozen=True):
    """Where a version that is shared with a partner comes from. All of it is public (`keys.hierarchy.ticket`)."""

    partner_id: str
    qkd_key_id: str
    ticket: str


class StagingRecord(Record, frozen=True):
    """How a version was staged, and which voters confirmed it; kept with the version.

    `revision`: the ledger's revision when the version was staged. `voters`: those that are asked to confirm it.
    `confirmed`: voters that unwrapped the material and matched its check value, each with the revision
    it had applied. `rejected`: voters that failed to after the version became active, each with the
    reason. `activate_after_ms`: the time when every cache from before the staging has expired.
    `origin`: see VersionRecord. `protection_grade`: of an imported or shared version (`roots.protection_grade`).
    `partner`: of a shared version; needs cluster version 13.
    """

    revision: int
    stage_ms: int
    activate_after_ms: int
    voters: tuple[str, ...]
    confirmed: dict[str, int] = {}
    rejected: dict[str, str] = {}
    validate_ms: int = 0
    origin: Origin | msgspec.UnsetType = msgspec.UNSET
    protection_grade: Annotated[Grade | msgspec.UnsetType, Since(13)] = msgspec.UNSET
    partner: Annotated[PartnerRecord | msgspec.UnsetType, Since(13)] = msgspec.UNSET


class VersionRecord(Record, frozen=True):
    """One key version. `wrapped` is empty once destroyed, and in responses.

    `compromise_ms` is set once and stays: a compromised version never protects data again, whatever
    its state. `reason`: why the version was aborted or marked as compromised.
    `public_key`: the public half, for algorithms that have one (keys.scheme). `relayed`: the version has been
    under an epoch that had relays when the version entered or left it. `qber`: the highest QBER of those epochs.

    Add no field: with a 16th, even an omitted one, msgspec writes another map header, which changes the digest.
    """

    version: int
    state: VersionState
    grade: Grade
    epoch: int
    wrapped: bytes
    check_value: CheckValue
    create_ms: int
    activate_ms: int
    destroy_ms: int = 0
    compromise_ms: int = 0
    reason: str = ""
    staging: StagingRecord | None = None
    public_key: bytes = b""
    relayed: bool = False
    qber: float = 0.0

    @property
    def origin(self) -> Origin | None:
        """Set if the version has protected data elsewhere. Such a version is imported, so it has a `staging`."""
        return (self.staging.origin or None) if self.staging else None

    @property
    def partner(self) -> PartnerRecord | None:
        """Set if the material is a QKD key that a partner has too."""
        return (self.staging.partner or None) if self.staging else None

    @property
    def confirms_guesses(self) -> bool:
        """Whether the record may let anyone test a guess of material that a user chose (`keys.hierarchy.salt`)."""
        if self.grade is not Grade.IMPORTED or self.public_key or is_salted(self.check_value):
            return False
        return bool(self.check_value or (self.origin and self.origin.hmac_key))

    def with_hmac_key(self, hmac_key: bytes) -> "VersionRecord":
        """The version with another `hmac_key` in its origin, if it has one."""
        if self.staging is None or not self.staging.origin:
            return self
        return replace(self, staging=replace(self.staging, origin=replace(self.staging.origin, hmac_key=hmac_key)))


class TransitRecord(Record, frozen=True, omit_defaults=True):
    """Settings of a key that was created through Vault's API or moved from Vault; it has Vault's defaults.

    `derived`: every use needs a context. `convergent`: equal plaintexts give equal ciphertexts.
    `imported`: created by Vault's `import`; such a key is rotated only with `allow_rotation`.
    `key_size`: the bytes of an HMAC key; 0: the default. `min_available`: versions below it were trimmed.
    `pinned`: an operator has turned on the deletion protection, which Vault's API then cannot take off.
    `moved`: restored from a backup of Vault, whose ciphertexts are bound to a context only if the key is derived.
    """

    derived: bool = False
    convergent: bool = False
    allow_plaintext_backup: bool = False
    imported: bool = False
    allow_rotation: bool = False
    key_size: int = 0
    min_available: int = 0
    pinned: bool = False
    moved: bool = False


class KeyRecord(Record, frozen=True):
    """One key; its versions are stored separately. `version_count` is the highest of their `numbers`.

    `required_context`: names of the pairs that a context must contain to protect data. `allow_leases`: services
    may hold keys derived from it. Both are omitted from the encoding while unset: older nodes cannot read them.
    `primary` is 0 until a first version is active; `staged` is 0 unless a version waits for activation.
    `next_rotation_ms` is 0 if no rotation is scheduled. `stale_until_ms`: how long a node that was cut off
    before `max_staleness_ms` was lowered may still apply the old bound. `max_qber`: the highest QBER, as a
    fraction, allowed on the links that delivered the QKD keys of its root; 0 means any.
    `deactivate_ms`: when the primary version was deactivated; omitted like the two above while it was not.
    The later fields need cluster version 9. `creator`: the principal that created the key.
    `purge_ms`: when a key that was discarded at `delete_ms` is erased (`discarding`).
    `run_starts`: the numbers of imported versions that follow a gap (see `numbers`).
    The fields after `kmip` need cluster version 10. `allow_older_versions`: superseded versions sign and compute
    MACs if a call names them, except the `revoked` ones, which DeactivateVersion has ended. The rest belongs to
    `lead_time`. `requested_ms`: when BeginRotation asked for the next rotation. `staged_automatically`: the
    cluster has staged the version `staged`, and will activate it. `step_ms`: the time of the rotation's next step,
    if that is not `next_rotation_ms`. `republished_ms`: when a staged version last became readable again.
    `partner_id`: the partner from whose link all further versions come (`partners`); needs cluster version 13.
    """

    key_id: str
    algorithm: AlgorithmName
    required_grade: int
    max_staleness_ms: int
    labels: dict[str, str]
    create_ms: int
    primary: int
    version_count: int
    revision: int
    staged: int = 0
    disabled: bool = False
    rotation_period_ms: int = 0
    next_rotation_ms: int = 0
    min_decrypt: int = 0
    min_encrypt: int = 0
    deletion_protection: bool = False
    exportable: bool = False
    allow_compromised_decrypt: bool = False
    stale_until_ms: int = 0
    delete_ms: int = 0
    prefer_qkd: bool = False
    refuse_relays: bool = False
    max_qber: float = 0.0
    required_context: tuple[str, ...] | msgspec.UnsetType = msgspec.UNSET
    allow_leases: bool | msgspec.UnsetType = msgspec.UNSET
    deactivate_ms: int | msgspec.UnsetType = msgspec.UNSET
    purge_ms: int | msgspec.UnsetType = msgspec.UNSET
    creator: str | msgspec.UnsetType = msgspec.UNSET
    transit: TransitRecord | msgspec.UnsetType = msgspec.UNSET
    run_starts: tuple[int, ...] | msgspec.UnsetType = msgspec.UNSET
    kmip: KmipRecord | msgspec.UnsetType = msgspec.UNSET
    allow_older_versions: bool | msgspec.UnsetType = msgspec.UNSET
    revoked: tuple[int, ...] | msgspec.UnsetType = msgspec.UNSET
    lead_time_ms: int | msgspec.UnsetType = msgspec.UNSET
    requested_ms: int | msgspec.UnsetType = msgspec.UNSET
    staged_automatically: bool | msgspec.UnsetType = msgspec.UNSET
    step_ms: int | msgspec.UnsetType = msgspec.UNSET
    republished_ms: int | msgspec.UnsetType = msgspec.UNSET
    partner_id: Annotated[str | msgspec.UnsetType, Since(13)] = msgspec.UNSET


class WrappingRecord(Record, frozen=True):
    """A one-time key pair for importing key material.

    `method` is a number of the protocol's WrappingMethod, `public` the public key, `sealed` the
    private key encrypted under the key encryption key of `epoch`; `sealed` is empty in responses.
    """

    key_id: str
    import_id: str
    method: int
    public: bytes
    epoch: int
    sealed: bytes
    create_ms: int
    expire_ms: int
