"""Restores a backup, part by part, into a cluster without keys.

This node decrypts the file as it arrives: the caller has wrapped the file key for it. The order is fixed.
The ledger records which roots will come, so that nothing erases them; the roots are stored durably here; the
ledger collects the rows; the last log entry makes everything take effect. Sending a part again changes nothing. A
restore that was interrupted starts over under another id.
"""

import asyncio
import time
from collections import deque
from dataclasses import dataclass, field

import msgspec
import structlog
from google.protobuf.message import DecodeError

from qkms.crypto.backup import ChunkDecryptor, FrameReader, handover, read_preamble
from qkms.crypto.hybrid_encryption import decrypt_with
from qkms.errors import BackupRejected, CryptoError, SealedRejected
from qkms.v1 import cluster_pb2 as pb
from qkms_node.access.guard import Guard
from qkms_node.config.node import Config
from qkms_node.errors import QkmsError
from qkms_node.keys.root import commitment
from qkms_node.keys.secret import RootSecret
from qkms_node.ledger.commands import FinishRestore, Request, RestorePart
from qkms_node.ledger.members.cluster_version import RECOVERY, cluster_version
from qkms_node.ledger.roots.restore import assemble_backup, require_empty
from qkms_node.ledger.store.references import missing_record
from qkms_node.ledger.store.snapshot import SnapshotRejected, split
from qkms_node.service.cluster.members import Members
from qkms_node.service.ledger.proposer import Proposer
from qkms_node.service.ledger.store import LedgerStore
from qkms_node.service.root_store.roots import RootId, RootStore
from qkms_qkd.unreadable import UNREADABLE

log = structlog.get_logger(__name__)

PART_BYTES = 128 * 1024
"""Size of the rows in one log entry, which can hold twice as much. A larger row gets its own entry."""

_roots = msgspec.msgpack.Decoder(dict[int, bytes])


@dataclass
class _Incoming:
    """Progress of one restore."""

    restore_id: str
    cluster_id: str
    opener: ChunkDecryptor
    frames: FrameReader = field(default_factory=FrameReader)
    offset: int = 0
    complete: bool = False
    roots_known: bool = False
    rows: list[bytes] = field(default_factory=list)
    rows_bytes: int = 0
    parts: int = 0
    pending: deque[RestorePart] = field(default_factory=deque)
    roots: dict[RootId, RootSecret] = field(default_factory=dict)


@dataclass(frozen=True)
class Restored:
    """Offset of the next part; after the last part, also the cluster's new contents."""

    next_offset: int
    key_count: int = 0
    epochs: tuple[int, ...] = ()


class Restore:
    """Processes one restore at a time."""

    def __init__(
        self, config: Config, guard: Guard, store: LedgerStore, roots: RootStore, proposer: Proposer
    ) -> None:
        self._cluster_id = config.cluster.id
        self._node_id = config.node.id
        self._members = Members(config)
        self._guard = guard
        self._store = store
        self._roots = roots
        self._proposer = proposer
        self._incoming: _Incoming | None = None
        self._one_at_a_time = asyncio.Lock()

    async def process_part(
        self, request: Request, restore_id: str, sealed_file_key: bytes, offset: int, data: bytes, last: bool
    ) -> Restored:
        """Processes one part. Raises QkmsError, such as CLUSTER_NOT_EMPTY, RESTORE_CONFLICT or BACKUP_REJECTED."""
        self._guard.require(request.principal, "backup.restore")
        async with self._one_at_a_time:
            if self._is_finished(restore_id):
                return self._result(offset + len(data))
            incoming = self._incoming
            if incoming is None or incoming.restore_id != restore_id:
                incoming = self._begin(restore_id, sealed_file_key, offset, data)
            elif offset + len(data) > incoming.offset:
                self._feed(incoming, offset, data)
            if last and not incoming.complete:
                self._complete(incoming)
            await self._propose_parts(incoming)
            if not last:
                return Restored(incoming.offset)
            with self._store.view() as state:
                voters = self._members.custodians(state)
                has_histories = cluster_version(state) >= RECOVERY
                parts = [state.restore_parts[part] for part in sorted(state.restore_parts)]
            if missing := await asyncio.to_thread(_find_missing, parts):
                raise _rejected(f"the backup lacks {missing}")
            await self._proposer.execute(
                FinishRestore(
                    request=request,
                    restore_id=restore_id,
                    parts=incoming.parts,
                    node_id=self._node_id,
                    voters=voters,
                    same_cluster=incoming.cluster_id == self._cluster_id,
                    now_ms=time.time_ns() // 1_000_000 if has_histories else msgspec.UNSET,
                )
            )
            self._incoming = None
            log.warning("backup.restored", principal=request.principal, cluster=incoming.cluster_id)
            return self._result(incoming.offset)

    def _is_finished(self, restore_id: str) -> bool:
        with self._store.view() as state:
            record = state.restores.get(restore_id)
            if record is not None and record.finished:
                return True
            require_empty(state)
        return False

    def _begin(self, restore_id: str, sealed_file_key: bytes, offset: int, data: bytes) -> _Incoming:
        if offset != 0:
            raise _conflict(f"restore {restore_id} is not in progress at this node")
        try:
            header, before = read_preamble(data)
            file_key = decrypt_with(
                self._roots.envelope_key, sealed_file_key, handover(self._cluster_id, self._node_id, restore_id)
            )
            incoming = _Incoming(restore_id, read_header(header).cluster_id, ChunkDecryptor(file_key, before))
            self._read_bytes(incoming, data[len(before) :])
        except SealedRejected as error:
            raise _rejected("the file key was not wrapped for this node and this restore") from error
        except BackupRejected as error:
            raise _rejected(str(error)) from error
        incoming.offset = len(data)
        self._incoming = incoming
        return incoming

    def _feed(self, incoming: _Incoming, offset: int, data: bytes) -> None:
        if offset != incoming.offset or incoming.complete:
            raise _conflict(f"the part starts at byte {offset}, but byte {incoming.offset} is next")
        try:
            self._read_bytes(incoming, data)
        except BackupRejected as error:
            self._incoming = None
            raise _rejected(str(error)) from error
        incoming.offset += len(data)

    def _complete(self, incoming: _Incoming) -> None:
        try:
            self._read_records(incoming, incoming.frames.feed(incoming.opener.finish()))
            incoming.frames.finish()
        except BackupRejected as error:
            self._incoming = None
            raise _rejected(str(error)) from error
        self._end_part(incoming)
        incoming.complete = True

    def _read_bytes(self, incoming: _Incoming, data: bytes) -> None:
        self._read_records(incoming, incoming.frames.feed(incoming.opener.feed(data)))

    def _read_records(self, incoming: _Incoming, records: list[bytes]) -> None:
        for record in records:
            if not incoming.roots_known:
                self._read_roots(incoming, record)
                continue
            for piece in split(record, PART_BYTES):
                if incoming.rows_bytes + len(piece) > PART_BYTES:
                    self._end_part(incoming)
                incoming.rows.append(piece)
                incoming.rows_bytes += len(piece)

    def _read_roots(self, incoming: _Incoming, record: bytes) -> None:
        incoming.roots = read_roots(record, self._cluster_id)
        incoming.pending.append(RestorePart(incoming.restore_id, 0, (), dict(incoming.roots.keys())))
        incoming.parts = 1
        incoming.roots_known = True

    def _end_part(self, incoming: _Incoming) -> None:
        if incoming.rows:
            incoming.pending.append(RestorePart(incoming.restore_id, incoming.parts, tuple(incoming.rows)))
            incoming.parts += 1
        incoming.rows, incoming.rows_bytes = [], 0

    async def _propose_parts(self, incoming: _Incoming) -> None:
        while incoming.pending:
            part = incoming.pending[0]
            await self._proposer.execute(part)
            if part.part == 0:
                await self._roots.store_all(incoming.roots)
                incoming.roots = {}
            incoming.pending.popleft()

    def _result(self, next_offset: int) -> Restored:
        with self._store.view() as state:
            return Restored(next_offset, len(state.keys), tuple(sorted(state.roots)))


def _find_missing(parts: list[bytes]) -> str:
    """Names a record that the backup refers to but lacks. Unreadable records are left for the ledger to refuse."""
    try:
        return missing_record(assemble_backup(parts))
    except SnapshotRejected:
        return ""


def read_roots(record: bytes, cluster_id: str) -> dict[tuple[int, bytes], RootSecret]:
    """Decodes a backup's first record: roots by epoch and commitment in this cluster. Raises BackupRejected."""
    try:
        roots = {epoch: RootSecret(root) for epoch, root in _roots.decode(record).items()}
        return {(epoch, commitment(root, cluster_id, epoch)): root for epoch, root in roots.items()}
    except (CryptoError, *UNREADABLE):
        # Not chained: the traceback would keep the roots reachable.
        raise BackupRejected("the roots in this backup cannot be read") from None


def read_header(data: bytes) -> pb.BackupHeader:
    try:
        return pb.BackupHeader.FromString(data)
    except DecodeError as error:
        raise BackupRejected("the header of this backup cannot be read") from error


def _conflict(problem: str) -> QkmsError:
    return QkmsError("RESTORE_CONFLICT", f"{problem}; start the restore again")


def _rejected(problem: str) -> QkmsError:
    return QkmsError("BACKUP_REJECTED", f"{problem}; nothing has changed")
