"""Sends the newest snapshot file to followers that the log no longer reaches.

One chunk is outstanding per follower. Its answer contains the offset to continue from, so an interrupted
transfer of the same file resumes. A follower that is busy ignores a chunk, so it is repeated; each repetition
doubles the time until the next one, because the link may just be slow. The file stays open during the transfer,
so a newer snapshot that replaces it does no harm.
"""

import os
from dataclasses import dataclass

from qkms_node.consensus.model.messages import SnapshotChunk, SnapshotResponse
from qkms_node.consensus.raft.core import Core
from qkms_node.consensus.snapshot.snapshot_file import SnapshotFile
from qkms_node.consensus.snapshot.snapshot_store import SnapshotStore

RESEND_HEARTBEATS = 5
MAX_DOUBLINGS = 4
FIRST_ENTRY = 2
"""An empty log has only PySyncObj's placeholder, at index 1."""


@dataclass
class _Transfer:
    file: SnapshotFile
    descriptor: int
    offset: int = 0
    sent_at: float = float("-inf")
    repeated: int = 0


class SnapshotSending:
    """The current transfers, by follower."""

    def __init__(self, core: Core, store: SnapshotStore) -> None:
        self._core = core
        self._store = store
        self._transfers: dict[str, _Transfer] = {}

    @property
    def active(self) -> bool:
        """True while any follower is being sent a snapshot."""
        return bool(self._transfers)

    @property
    def covered_index(self) -> int:
        """The index that a follower's log must have reached to get entries instead of the snapshot.

        Once there is a snapshot, a follower with an empty log gets it even if the leader's log is still complete.
        Old entries may hold data that the state has since erased, and that must not spread to new disks.
        """
        if self._store.newest is None:
            return self._core.base_index
        return max(self._core.base_index, FIRST_ENTRY)

    def send(self, peer: str) -> None:
        """Sends the next chunk to `peer`, unless one is outstanding."""
        transfer = self._transfers.get(peer) or self._begin(peer)
        now = self._core.now()
        if now - transfer.sent_at < RESEND_HEARTBEATS * self._core.timing.heartbeat_s * 2**transfer.repeated:
            return
        if transfer.sent_at > float("-inf"):
            transfer.repeated = min(transfer.repeated + 1, MAX_DOUBLINGS)
        transfer.sent_at = now
        file = transfer.file
        data = os.pread(transfer.descriptor, self._core.limits.snapshot_chunk_bytes, transfer.offset)
        meta = file.meta
        self._core.send(
            peer,
            SnapshotChunk(self._core.term, meta.index, meta.term, file.size, file.digest, transfer.offset, data),
        )

    def answered(self, peer: str, answer: SnapshotResponse) -> bool:
        """Continues from the follower's offset. False if the follower rejected the complete file."""
        transfer = self._transfers.get(peer)
        if transfer is None or answer.index != transfer.file.meta.index:
            return True
        if answer.offset >= transfer.file.size:
            self.stop(peer)
            return False
        if answer.offset != transfer.offset:  # otherwise it answers a repeated chunk
            transfer.offset = answer.offset
            transfer.sent_at = float("-inf")
        return True

    def stop(self, peer: str) -> None:
        """Ends a transfer, finished or not."""
        transfer = self._transfers.pop(peer, None)
        if transfer is not None:
            os.close(transfer.descriptor)

    def stop_all(self) -> None:
        """Ends all transfers."""
        for peer in list(self._transfers):
            self.stop(peer)

    def _begin(self, peer: str) -> _Transfer:
        file = self._store.newest
        assert file is not None, "entries are dropped from the log only behind a snapshot"
        self._core.report("consensus.snapshot_sending", peer=peer, index=file.meta.index, size=file.size)
        transfer = _Transfer(file, os.open(file.path, os.O_RDONLY | os.O_CLOEXEC))
        self._transfers[peer] = transfer
        return transfer
