"""Prepares a restore in this node's memory: takes the backup and the later audit records, and reports on them.

Nothing is proposed or stored, so a dry run is a preparation that is never committed. A destroyed version's
material is gone before the first log entry.
"""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass

import msgspec
import structlog

from qkms.audit import AuditBroken, Head
from qkms.v1 import cluster_pb2 as pb
from qkms_node.access.guard import Guard
from qkms_node.config.node import Config
from qkms_node.errors import QkmsError
from qkms_node.ledger.certificates.inventory import find_member_certificate
from qkms_node.ledger.certificates.records import CertificateId
from qkms_node.ledger.commands import FinishRestore, Request
from qkms_node.ledger.members.cluster_version import RECOVERY, cluster_version
from qkms_node.ledger.roots.recovery import present_set
from qkms_node.ledger.roots.restore import require_empty, require_restorable
from qkms_node.ledger.state import Refusal
from qkms_node.ledger.store.references import missing_record
from qkms_node.ledger.store.snapshot import SnapshotRejected, restore, snapshot
from qkms_node.service.cluster.members import Members
from qkms_node.service.cluster.versions import ClusterVersions
from qkms_node.service.ledger.freshness import LINEARIZABLE, Freshness
from qkms_node.service.ledger.store import LedgerStore
from qkms_node.service.restore.plan import Target, plan_restore, require_no_lockout
from qkms_node.service.restore.replay.records import Tail
from qkms_node.service.restore.replay.run import is_relevant
from qkms_node.service.restore.upload import Upload, conflict, rejected
from qkms_node.service.root_store.roots import RootStore
from qkms_qkd.unreadable import UNREADABLE

log = structlog.get_logger(__name__)

KEEP_S = 600.0
"""A preparation that nobody continues is dropped after this time, with the roots that it holds."""
MAX_RECORDS = 2_000_000
"""Audit records that a replay keeps in memory."""

_ANY_RESTORE = FinishRestore(Request("", b"", ""), "", 0, "", (), same_cluster=False)


class _AuditHead(msgspec.Struct):
    audit_length: int
    audit_head: bytes


@dataclass
class _Pending:
    upload: Upload
    principal: str
    tail: Tail | None = None
    planning: asyncio.Task[tuple[pb.RestoreReport, list[bytes]]] | None = None
    expiry: asyncio.TimerHandle | None = None


class Preparation:
    """Holds one restore and one dry run at a time."""

    def __init__(
        self,
        config: Config,
        guard: Guard,
        store: LedgerStore,
        roots: RootStore,
        freshness: Freshness,
        versions: ClusterVersions,
        now_ms: Callable[[], int],
    ) -> None:
        self._config = config
        self._guard = guard
        self._store = store
        self._roots = roots
        self._freshness = freshness
        self._versions = versions
        self._now_ms = now_ms
        self._pending: dict[bool, _Pending] = {}

    async def prepare(
        self, principal: str, certificate: CertificateId | None, restore_id: str, request: pb.PrepareRestoreRequest
    ) -> pb.PrepareRestoreResponse:
        """Takes the next step. Raises QkmsError, such as RESTORE_CONFLICT, BACKUP_REJECTED or AUDIT_BROKEN."""
        self._guard.require(principal, "backup.restore")
        pending = self._find(principal, restore_id, request)
        pending.upload.feed(request.part)
        if request.dry_run and pending.upload.roots:
            pending.upload.roots = {}
        response = pb.PrepareRestoreResponse()
        if not pending.upload.is_complete:
            if request.audit_records or request.HasField("options"):
                raise conflict("the backup has not arrived completely")
            return response
        tail = pending.tail = pending.tail or Tail(read_audit_head(pending.upload.rows), is_relevant)
        response.audit_length, response.audit_head = tail.start.length, tail.start.digest
        try:
            if pending.planning is None:
                tail.extend(request.audit_records)
            if len(tail.kept) > MAX_RECORDS:
                raise rejected(f"the audit log has over {MAX_RECORDS:,} changes since the backup; use a newer one")
            if request.HasField("options"):
                response.report.CopyFrom(await self._report(pending, certificate, request))
        except AuditBroken as broken:
            raise QkmsError("AUDIT_BROKEN", f"in the audit log, {broken}; nothing has changed") from None
        return response

    def take(self, restore_id: str) -> Upload:
        """Hands a prepared restore over for its commit. Raises QkmsError RESTORE_CONFLICT."""
        pending = self._pending.get(False)
        planning = pending.planning if pending and pending.upload.restore_id == restore_id else None
        if pending is None or planning is None or not planning.done() or planning.exception():
            raise conflict(f"restore {restore_id} is not prepared at this node")
        report, rows = planning.result()
        if report.refusal:
            raise QkmsError(report.refusal_code, report.refusal)
        self._drop(dry_run=False)
        pending.upload.rows, pending.upload.is_checked = rows, True
        log.warning(
            "backup.restore_prepared",
            principal=pending.principal,
            revision=report.revision,
            audit_records=report.audit.records,
            audit_head=report.audit.head.hex(),
        )
        return pending.upload

    def _find(self, principal: str, restore_id: str, request: pb.PrepareRestoreRequest) -> _Pending:
        dry_run, pending = request.dry_run, self._pending.get(request.dry_run)
        if pending is None or (pending.upload.restore_id, pending.principal) != (restore_id, principal):
            pending = _Pending(Upload(self._config, self._roots, request.part, restore_id), principal)
        self._drop(dry_run)
        pending.expiry = asyncio.get_running_loop().call_later(KEEP_S, self._drop, dry_run)
        self._pending[dry_run] = pending
        return pending

    def _drop(self, dry_run: bool) -> None:
        pending = self._pending.pop(dry_run, None)
        if pending is not None and pending.expiry is not None:
            pending.expiry.cancel()

    async def _report(
        self, pending: _Pending, certificate: CertificateId | None, request: pb.PrepareRestoreRequest
    ) -> pb.RestoreReport:
        if pending.planning is None:
            await self._freshness.ensure(LINEARIZABLE)
            self._versions.check(_ANY_RESTORE)  # a new cluster has its version once all members are connected
        if pending.planning is None:
            target, refusal = self._inspect_cluster(pending.principal, certificate, request.options)
            planning = asyncio.to_thread(_plan, pending, target, request, refusal)
            pending.planning = asyncio.create_task(planning)
        # A large backup may take longer than one attempt of the caller.
        report, _ = await asyncio.shield(pending.planning)
        return report

    def _inspect_cluster(
        self, principal: str, certificate: CertificateId | None, options: pb.RestoreOptions
    ) -> tuple[Target, Refusal | None]:
        with self._store.view() as state:
            own = len(state.policies) + len(state.roles) + len(state.tenants) + len(state.issuers)
            members = filter(None, (find_member_certificate(state, node_id) for node_id in state.members))
            in_use = tuple(filter(None, (certificate, *(record.id for record in members))))
            version, recovery_set = cluster_version(state), present_set(state)
            voters = Members(self._config).custodians(state)
            target = Target(self._config, principal, self._now_ms(), version, recovery_set, own, in_use, voters)
            try:
                require_empty(state)
            except Refusal as refusal:
                return target, refusal
        if target.version < RECOVERY and (options.has_audit or options.renew_tokens):
            return target, Refusal(
                "BACKUP_REJECTED",
                f"replaying an audit log and renewing tokens need cluster version {RECOVERY}, and this cluster "
                f"has {target.version}; upgrade every member, or restore without them",
            )
        return target, None


def read_audit_head(rows: list[bytes]) -> Head:
    """Reads the head of the mutations from a backup's rows. Raises QkmsError BACKUP_REJECTED."""
    try:
        found = msgspec.msgpack.decode(rows[0], type=_AuditHead)
    except (IndexError, *UNREADABLE):
        raise rejected("the ledger in the backup cannot be read") from None
    if found.audit_length < 0:
        raise rejected("the ledger in the backup cannot be read")
    return Head(found.audit_length, found.audit_head)


def _plan(
    pending: _Pending, target: Target, request: pb.PrepareRestoreRequest, refusal: Refusal | None
) -> tuple[pb.RestoreReport, list[bytes]]:
    """Returns the report, and the rows to commit. Raises QkmsError BACKUP_REJECTED; AuditBroken."""
    upload, options = pending.upload, request.options
    rows, upload.rows = upload.rows, []
    try:
        backup = restore(rows)
    except SnapshotRejected as error:
        raise rejected(f"the ledger in the backup cannot be read: {error}") from error
    if missing := missing_record(backup):
        raise rejected(f"the backup lacks {missing}")
    tail = pending.tail if options.has_audit else None
    report = plan_restore(backup, upload.header, target, tail, renew_tokens=options.renew_tokens)
    try:
        require_restorable(backup, target.version, upload.epochs)
        require_no_lockout(backup, target)
    except Refusal as unfit:
        refusal = refusal or unfit
    if refusal is not None:
        report.refusal_code, report.refusal = refusal.code, refusal.message
    if request.dry_run or refusal is not None:
        upload.roots = {}
        return report, []
    # Older members must get the backup's own bytes.
    return report, list(snapshot(backup)) if target.version >= RECOVERY else rows
