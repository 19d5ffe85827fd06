"""The options of a restore, and the report of it or of its dry run."""

from collections.abc import Callable, Sequence
from dataclasses import field
from datetime import datetime, timedelta
from pathlib import Path
from typing import TypedDict

from qkms_client.types.arguments import Octets
from qkms_client.types.frozen import frozen


class BackupOptions(TypedDict, total=False):
    """The keyword arguments that say what opens a backup, and what continues it. Each is optional."""

    passphrase: Octets | None
    """The backup's passphrase, if it was made with one."""
    shares: Sequence[str]
    """Recovery shares, if the backup is encrypted to the recovery key. Anybody can encrypt to that key, so a node
    under the profile's CA, or under `ca`, must have signed such a backup."""
    signature: bytes | None
    """The content of the backup's signature file. By default, it is read from beside the backup."""
    ca: bytes | None
    """The certificates of the cluster's earlier CAs, in PEM."""
    ignore_signature: bool
    """Uses the backup although nothing proves that a node wrote it."""
    segments: str | Path | None
    """The folder of that name beside a scheduled backup, which has the changes since the backup."""
    branch: str
    """Says whose segments to take, if the folder's backups have forked. `qkms backup check` shows the ids."""
    audit: Sequence[str | Path]
    """Files or folders with the audit log after the backup and its segments, for its withdrawals."""
    folders: Sequence[str | Path] | None
    """Backup folders, for the withdrawals and later versions in the last state of each history. By default, these
    are the folders that contain `segments` and `audit`."""
    progress: Callable[[str, int, int], object] | None
    """A function that gets a stage, how much of it is done, and its total."""


class RestoreOptions(BackupOptions, total=False):
    """The keyword arguments of a restore, besides those of `BackupOptions`. Each is optional."""

    audit_until: datetime | None
    """Restores the state just before this time. Whatever took access away later stays in force, and later versions
    of its keys come back suspended."""
    skip_records: Sequence[int]
    """The numbers of later records that should not stay in force."""
    renew_tokens: bool
    """Gives issued tokens that have expired since the backup their TTL again."""
    accept_differences: bool
    """Restores although the new nodes' `[access]` allows more than the lost nodes'."""
    ignore_newer_backups: bool
    """Gives up the newer changes that the nodes' backup folders may have."""
    ignore_unreadable_backups: bool
    """Restores although a node cannot read its backup folder."""
    revoke_lost_cas: bool | None
    """Whether to revoke the lost nodes' CAs even if that may lock services out, as with an old file. Such a
    restore is refused until you choose."""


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
    `later_versions` names the versions that the restored keys got later, which come back suspended.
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
    later_versions: tuple[str, ...] = ()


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
