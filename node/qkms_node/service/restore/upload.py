"""Decrypts a backup as its parts arrive. The caller has wrapped the file key for this node."""

import hashlib
from dataclasses import dataclass

import msgspec
from google.protobuf.message import DecodeError

from qkms.crypto.backup import ChunkDecryptor, FrameReader, handover, read_preamble
from qkms.crypto.hybrid_encryption import decrypt_with
from qkms.crypto.segment import derive_branch
from qkms.errors import BackupRejected, CryptoError, SealedRejected
from qkms.v1 import cluster_pb2 as pb
from qkms_node.config.node import Config
from qkms_node.errors import QkmsError
from qkms_node.keys.hierarchy.root import commitment
from qkms_node.keys.secret import RootSecret
from qkms_node.ledger.state import State
from qkms_node.ledger.store.snapshot import SnapshotHeader
from qkms_node.service.restore.replay.records import Mutation
from qkms_node.service.root_store.roots import RootId, RootStore
from qkms_qkd.unreadable import UNREADABLE

_roots = msgspec.msgpack.Decoder(dict[int, bytes])


@dataclass(frozen=True)
class OpenedLedger:
    """A backup that was opened to recover single versions from it.

    Attributes:
        state: The backup's ledger, brought forward by its segments.
        roots: The backup's roots, by epoch.
        records: The later audit records, and the withdrawals found in the folder's other states.
        of_clones: The withdrawals that only a clone of the cluster has made.
    """

    state: State
    roots: dict[int, RootSecret]
    records: list[Mutation]
    of_clones: list[Mutation]


class Upload:
    """One backup file. Sending a part again changes nothing; after a damaged part, all others are refused."""

    def __init__(self, config: Config, roots: RootStore, first: pb.RestoreBackupRequest, restore_id: str) -> None:
        """Reads the header from the first part. Raises QkmsError RESTORE_CONFLICT, BACKUP_REJECTED, SEALED."""
        if first.offset != 0 or not first.data:
            raise conflict(f"restore {restore_id} is not in progress at this node")
        self.restore_id = restore_id
        self._cluster_id = config.cluster.id
        self._store = roots
        self._binding = handover(self._cluster_id, config.node.id, restore_id)
        try:
            header, before = read_preamble(first.data)
            file_key = self.unwrap_key(first.sealed_file_key)
            self.header = read_header(header)
        except BackupRejected as error:
            raise rejected(str(error)) from error
        self._opener = ChunkDecryptor(file_key, before)
        self._frames = FrameReader()
        self._header_bytes = len(before)
        self._damage = ""
        self.offset = 0
        self.digest = hashlib.sha256()
        self.is_complete = False
        self.roots: dict[RootId, RootSecret] | None = None
        """The backup's roots, once they have arrived."""
        self.epochs: set[int] = set()
        self.segment_branch = b""
        """What the backup's active root contributes to the keys of its segments."""
        self.rows: list[bytes] = []
        """The chunks of its ledger that have arrived, and were not taken yet."""

    @property
    def roots_by_epoch(self) -> dict[int, RootSecret]:
        """The backup's roots; none after a dry run has dropped them."""
        return {epoch: root for (epoch, _), root in (self.roots or {}).items()}

    def unwrap_key(self, wrapped: bytes) -> bytes:
        """Unwraps the file key of the backup or a segment. Raises QkmsError BACKUP_REJECTED, SEALED."""
        try:
            return decrypt_with(self._store.envelope_key, wrapped, self._binding)
        except SealedRejected as error:
            raise rejected("the file key was not wrapped for this node and this restore") from error

    def feed(self, part: pb.RestoreBackupRequest) -> None:
        """Raises QkmsError RESTORE_CONFLICT, BACKUP_REJECTED."""
        if self._damage:
            raise rejected(self._damage)
        try:
            if part.offset + len(part.data) > self.offset:
                if part.offset != self.offset or self.is_complete:
                    raise conflict(f"the part starts at byte {part.offset}, but byte {self.offset} is next")
                self._read(self._opener.feed(part.data if self.offset else part.data[self._header_bytes :]))
                self.offset += len(part.data)
                self.digest.update(part.data)
            if part.last and not self.is_complete:
                self._read(self._opener.finish())
                self._frames.finish()
                self.is_complete = True
        except BackupRejected as error:
            self._damage = str(error)
            self.roots = None
            self.rows = []
            raise rejected(self._damage) from error

    def _read(self, plaintext: bytes) -> None:
        for record in self._frames.feed(plaintext):
            if self.roots is None:
                self.roots = read_roots(record, self._cluster_id)
                self.epochs = {epoch for epoch, _ in self.roots}
                for (epoch, _), root in self.roots.items():
                    if epoch == self.header.active_epoch:
                        self.segment_branch = derive_branch(root.reveal())
            else:
                self.rows.append(record)


def read_roots(record: bytes, cluster_id: str) -> dict[RootId, RootSecret]:
    """Decodes a backup's first record: roots by epoch and commitment in this cluster. Raises BackupRejected."""
    try:
        roots = {epoch: RootSecret(root) for epoch, root in _roots.decode(record).items()}
        return {(epoch, commitment(root, cluster_id, epoch)): root for epoch, root in roots.items()}
    except (CryptoError, *UNREADABLE):
        # Not chained: the traceback would keep the roots reachable.
        raise BackupRejected("the roots in this backup cannot be read") from None


def read_header(data: bytes) -> pb.BackupHeader:
    """Decodes a backup's header. Raises BackupRejected."""
    try:
        return pb.BackupHeader.FromString(data)
    except DecodeError as error:
        raise BackupRejected("the header of this backup cannot be read") from error


def read_snapshot_header(rows: list[bytes]) -> SnapshotHeader:
    """Reads the scalars of the ledger from a backup's rows. Raises QkmsError BACKUP_REJECTED."""
    try:
        return msgspec.msgpack.decode(rows[0], type=SnapshotHeader)
    except (IndexError, *UNREADABLE):
        raise rejected("the ledger in the backup cannot be read") from None


def conflict(problem: str) -> QkmsError:
    """The error for a part that does not continue a restore."""
    return QkmsError("RESTORE_CONFLICT", f"{problem}; start the restore again")


def rejected(problem: str) -> QkmsError:
    """The error for a backup that cannot be restored."""
    return QkmsError("BACKUP_REJECTED", f"{problem}; nothing has changed")
