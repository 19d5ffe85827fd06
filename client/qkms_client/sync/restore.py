"""Restores of backups, and their dry runs."""

# Generated from aio/restore.py by `make sync-client`: edit that file.
from collections.abc import Callable, Sequence
from dataclasses import replace
from datetime import datetime
from functools import partial
from pathlib import Path
from typing import BinaryIO

from qkms.audit import Head
from qkms_client.errors import UpgradeRequired
from qkms_client.flows.restore import Restoring
from qkms_client.formats.audit_tail import cut_tail, read_tail
from qkms_client.formats.backup_file import (
    OpenedBackup,
    is_made_before,
    join_share_texts,
    make_seekable,
    open_backup,
)
from qkms_client.formats.inventory import choose_branch
from qkms_client.formats.segments import SegmentChain
from qkms_client.sync.runner import Runner
from qkms_client.types.arguments import Octets
from qkms_client.types.names import key_name
from qkms_client.types.restore import RestoreReport, VersionRecovery
from qkms_client.types.roots import RestoreResult


class RestoreCalls(Runner):
    """Restores of backups. `node`: a node id of the profile."""

    def restore_backup(
        self,
        file: BinaryIO,
        node: str,
        *,
        passphrase: Octets | None = None,
        shares: Sequence[str] = (),
        segments: str | Path | None = None,
        branch: str = "",
        audit: Sequence[str | Path] = (),
        audit_until: datetime | None = None,
        skip_records: Sequence[int] = (),
        renew_tokens: bool = False,
        progress: Callable[[str, int, int], object] | None = None,
        timeout: float | None = None,
    ) -> RestoreResult:
        """Restores a backup into a new cluster through one node. `timeout` applies to each part.

        `segments`: the folder of that name beside a scheduled backup; its changes are restored too. `audit`: files
        or folders with the audit log after those; what it withdrew stays withdrawn. Both end before `audit_until`,
        but later revocations, denies and compromises stay in effect, unless `skip_records` has their numbers.
        `renew_tokens`: gives issued tokens that have expired since the backup their TTL again.
        `branch` says whose segments to take if a clone has written to the folder; `qkms backup check` has the ids.
        `progress` gets a stage, how much of it is done, and its total.
        Raises ClusterNotEmpty, BackupInvalid, BackupNotAccepted, RecoveryFailed, ExportInvalid, UpgradeRequired.
        """
        _check_skipped(skip_records, audit, audit_until)
        restoring = Restoring(self._rules, self._check_node(node) or node, timeout, progress, dry_run=False)
        with self._compute(make_seekable, file) as source:
            backup = self._open_backup(source, passphrase, shares, bool(audit or segments), audit_until)
            head = self._run(restoring.upload(backup, source))
            if head is None and not audit and not renew_tokens and audit_until is None:
                return self._run(restoring.commit_unprepared(backup, source))
        warnings = self._continue(restoring, backup, head, shares, segments, branch, audit, audit_until)
        report = self._report(restoring, warnings, bool(audit), audit_until, skip_records, renew_tokens)
        return self._run(restoring.commit(report))

    def plan_restore(
        self,
        file: BinaryIO,
        node: str,
        *,
        passphrase: Octets | None = None,
        shares: Sequence[str] = (),
        segments: str | Path | None = None,
        branch: str = "",
        audit: Sequence[str | Path] = (),
        audit_until: datetime | None = None,
        skip_records: Sequence[int] = (),
        renew_tokens: bool = False,
        progress: Callable[[str, int, int], object] | None = None,
        timeout: float | None = None,
    ) -> RestoreReport:
        """Reports what `restore_backup` would do with these arguments, and changes nothing.

        Works on any cluster; the report says whether this one would refuse.
        Raises BackupInvalid, BackupNotAccepted, RecoveryFailed, ExportInvalid, UpgradeRequired.
        """
        _check_skipped(skip_records, audit, audit_until)
        restoring = Restoring(self._rules, self._check_node(node) or node, timeout, progress, dry_run=True)
        with self._compute(make_seekable, file) as source:
            backup = self._open_backup(source, passphrase, shares, bool(audit or segments), audit_until)
            head = self._run(restoring.upload(backup, source))
        warnings = self._continue(restoring, backup, head, shares, segments, branch, audit, audit_until)
        return self._report(restoring, warnings, bool(audit), audit_until, skip_records, renew_tokens)

    def recover_versions(
        self,
        file: BinaryIO,
        node: str,
        names: Sequence[str],
        *,
        passphrase: Octets | None = None,
        shares: Sequence[str] = (),
        segments: str | Path | None = None,
        branch: str = "",
        audit: Sequence[str | Path] = (),
        at: datetime | None = None,
        replace_destroyed: bool = False,
        skip_missing: bool = False,
        dry_run: bool = False,
        progress: Callable[[str, int, int], object] | None = None,
        timeout: float | None = None,
    ) -> VersionRecovery:
        """Brings key versions from a backup into the running cluster, suspended or compromised.

        `names`: versions such as `payments/versions/2`, or keys for all their versions. `segments` continue the
        backup up to `at`; later compromises come from `audit`, also those of later histories. A missing key comes
        back disabled. `branch` is as in `restore_backup`.
        `replace_destroyed`: also undoes destructions and deletions in this cluster. Repeating the call is safe.
        `skip_missing`: leaves out the names that the backup lacks, which nodes before 0.5.0 refuse.
        Raises VersionDestroyed, KeyDeleted, KeyExists, BackupInvalid, BackupNotAccepted, UpgradeRequired.
        """
        if isinstance(names, str) or not names:
            raise ValueError("names must be a list of at least one key or version")
        restoring = Restoring(self._rules, self._check_node(node) or node, timeout, progress, dry_run=False)
        with self._compute(make_seekable, file) as source:
            backup = self._open_backup(source, passphrase, shares, True, at)
            head = self._run(restoring.upload(backup, source))
        if restoring.position is None:
            raise UpgradeRequired(f"{node} cannot recover versions; upgrade every node to 0.4.0")
        warnings = self._continue(restoring, backup, head, shares, segments, branch, audit, at, with_marks=True)
        if not audit:
            warnings.append("no audit log was given: repeat later compromises that this cluster does not know")
        wanted = [key_name(name) for name in names]
        flow = restoring.recover(
            wanted, replace_destroyed=replace_destroyed, skip_missing=skip_missing, dry_run=dry_run
        )
        return VersionRecovery(self._run(flow), dry_run, tuple(warnings))

    def _open_backup(
        self,
        file: BinaryIO,
        passphrase: Octets | None,
        shares: Sequence[str],
        has_later: bool,
        until: datetime | None,
    ) -> OpenedBackup:
        if until is not None and (not has_later or until.tzinfo is None):
            raise ValueError("audit_until needs audit or segments, and a time zone")
        backup = self._compute(open_backup, file, None if passphrase is None else bytes(passphrase), shares)
        if until is not None and not is_made_before(backup.info, until):
            raise ValueError("the backup has changes from after audit_until; restore an older one")
        return backup

    def _continue(
        self,
        restoring: Restoring,
        backup: OpenedBackup,
        head: Head | None,
        shares: Sequence[str],
        segments: str | Path | None,
        branch_id: str,
        audit: Sequence[str | Path],
        until: datetime | None,
        *,
        with_marks: bool = False,
    ) -> list[str]:
        """Sends the frames and audit records after the backup, and returns warnings about them."""
        if head is None:
            raise UpgradeRequired("this node's release has no dry run, replays no audit log and renews no tokens")
        if branch_id and segments is None:
            raise ValueError("branch needs segments")
        branch = None if segments is None else self._compute(choose_branch, Path(segments), backup, branch_id)
        merged, merged_time, warnings = None, None, []
        if segments is not None and restoring.position is None:
            warnings.append(f"the changes in {segments} are not restored: this node's release reads no segments")
        elif segments is not None and restoring.position is not None:
            chain = self._compute(SegmentChain, Path(segments), backup.info, restoring.position, until, branch)
            if backup.info.recovery_set_id:
                merged = self._run(restoring.merge(chain, join_share_texts(shares)))
            merged_time = chain.end_time if merged else None
            warnings += chain.list_warnings()
        if audit:
            sources = list(map(Path, audit))
            origin = backup.info.cluster_id, backup.info.history
            read = partial(read_tail, begun=backup.history_start, with_marks=with_marks, branch=branch)
            tail = self._compute(read, sources, merged or head, until, merged_time, *origin)
            if until is not None and restoring.position is None:
                tail = cut_tail(tail, until)
            self._run(restoring.send_audit(tail.lines))
            warnings += tail.warnings
        return warnings

    def _report(
        self,
        restoring: Restoring,
        warnings: Sequence[str],
        has_audit: bool,
        until: datetime | None,
        skip_records: Sequence[int],
        renew_tokens: bool,
    ) -> RestoreReport:
        plan = restoring.plan(until, skip_records, has_audit=has_audit, renew_tokens=renew_tokens)
        report = self._run(plan)
        return replace(report, warnings=(*report.warnings, *warnings))


def _check_skipped(numbers: Sequence[int], audit: Sequence[str | Path], until: datetime | None) -> None:
    if numbers and (until is None or not audit or not all(0 < number < 2**63 for number in numbers)):
        raise ValueError("skip_records takes the numbers of audit records, and needs audit and audit_until")
