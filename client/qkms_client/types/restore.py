"""The report of a restore or of its dry run."""

from dataclasses import field
from datetime import datetime, timedelta

from qkms_client.types.frozen import frozen


@frozen
class RestoreFinding:
    """What happened to a resource, such as `keys/payments/versions/2`, after the backup."""

    name: str
    text: str
    time: datetime | None


@frozen
class ReplayedAudit:
    """The audit records after the backup and segments: their number, the last one's time, and the head."""

    records: int
    end_time: datetime | None
    head: bytes


@frozen
class MergedSegments:
    """The frames that continue the backup: their number, and the ledger's revision and time after the last."""

    frames: int
    revision: int
    end_time: datetime | None


@frozen
class LaterRecord:
    """An audit record from after the time that a restore goes back to. It is undone unless it is `kept`."""

    number: int
    time: datetime | None
    principal: str
    method: str
    resource: str
    kept: bool
    note: str


@frozen
class RestoreDifference:
    """A difference between the backup's cluster and the new one, and how to undo it.

    Attributes:
        name: A section of node.toml, or `members`, `signing`, or `sites and links`.
        nodes: The nodes that it concerns. It is empty for the whole cluster.
        changes: A sentence for each change.
        may_weaken: False if all changes are known to weaken no protection.
        delete: The dotted names of the settings to delete from each node's node.toml.
        toml: The lost values. Each field, list or subsection replaces the one with its name in that section.
        commands: The commands to run after the restore.
    """

    name: str
    nodes: tuple[str, ...]
    changes: tuple[str, ...]
    may_weaken: bool
    delete: tuple[str, ...]
    toml: str
    commands: tuple[str, ...]


@frozen
class RestoreReport:
    """What a restore brings back, and what it does not. The first four fields describe the backup.

    `restored` counts keys, policies, roles, tenants, grants, tokens and revocations; `versions` counts by state.
    `applied`: later changes that take effect with the restore. `lost`: what was added or allowed later, or has
    expired. `unapplied`: what you have to repeat or check. `rotations`: the keys that the restore rotates because
    their primary version is lost, each with its version from the backup. `refusal`: why the cluster would refuse
    the restore; empty if it would accept it. `segments`: None if no frame was merged. `later`: the audit records
    from the time `until` on; `later_counts` has the number of those that it omits, by method.
    `differences` says how the cluster's nodes and their settings differ from those of the backup.
    """

    cluster_id: str
    revision: int
    backup_time: datetime | None
    age: timedelta
    restored: dict[str, int]
    versions: dict[str, int]
    recovery_set_id: str
    never_restored: tuple[str, ...]
    audit: ReplayedAudit | None
    applied: tuple[RestoreFinding, ...]
    lost: tuple[RestoreFinding, ...]
    unapplied: tuple[RestoreFinding, ...]
    rotations: dict[str, int]
    warnings: tuple[str, ...]
    refusal: str
    refusal_code: str
    segments: MergedSegments | None = None
    until: datetime | None = None
    later: tuple[LaterRecord, ...] = ()
    later_counts: dict[str, int] = field(default_factory=dict)
    differences: tuple[RestoreDifference, ...] = ()


@frozen
class RecoveredVersion:
    """A version from a backup, and its state afterwards. `added`: the cluster lacked it. `note`: what to do.

    `deactivated`: it was added to a KMIP object that will not be Active again.
    """

    name: str
    state: str
    added: bool
    note: str
    deactivated: bool = False


@frozen
class VersionRecovery:
    """The result of `recover_versions`. After a dry run, nothing has changed."""

    versions: tuple[RecoveredVersion, ...]
    dry_run: bool
    warnings: tuple[str, ...]
