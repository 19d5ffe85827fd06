"""Merges the frames of segments into a backup's ledger, as they arrive. The caller chooses them, in order."""

from qkms.backups.segment_files import decode_position
from qkms.crypto import segment
from qkms.crypto.segment import HEAD_BYTES, FrameCipher
from qkms.errors import BackupRejected
from qkms.positions import Position
from qkms.v1 import cluster_pb2 as pb
from qkms_node.ledger.backups.frames import (
    Frame,
    FrameRejected,
    OpenedFrame,
    drop_omitted,
    merge_frame,
    open_frame,
)
from qkms_node.ledger.state import State
from qkms_node.ledger.store.snapshot import SnapshotHeader
from qkms_node.service.restore.upload import Upload, read_header


class Merger:
    """Applies the frames of segments to a backup's ledger. It does no IO, but is slow for a large backup.

    Attributes:
        state: The backup's ledger, with the frames merged so far.
        frames: The number of those frames.
        rejection: Why the last frame was not merged. The rest of its segment is then ignored.
        spanning: The frame that spans the time to restore to. It is not merged.
        is_before_erasure: Whether the last frame was not merged because it erases a version that the caller wants.
    """

    def __init__(self, upload: Upload, state: State) -> None:
        self._upload = upload
        self.state = state
        self.frames = 0
        self.rejection = ""
        self.spanning: OpenedFrame | None = None
        self.is_before_erasure = False
        self._first = pb.SegmentPart()
        self._cipher: FrameCipher | None = None
        self._pending = bytearray()
        state.command_number = upload.header.position.number

    def feed(self, part: pb.SegmentPart, file_key: bytes) -> None:
        """Merges the frames that a part completes. `file_key` belongs to the part's preamble, if it has one."""
        try:
            if part.preamble:
                self._first = part
                self._begin(part.preamble, file_key)
            if self._cipher is not None:
                self._pending += part.data
                self._merge_pending(self._cipher)
        except (BackupRejected, FrameRejected) as error:
            self.rejection = str(error)
            self._cipher = None

    def _begin(self, preamble: bytes, file_key: bytes) -> None:
        self.rejection = ""
        self._pending = bytearray()
        own = self._upload.header
        header = read_header(segment.read_preamble(preamble)[0])
        # A restored cluster has the same root at first.
        if any(getattr(own, name) != getattr(header, name) for name in ("cluster_id", "history", "active_epoch")):
            raise BackupRejected("it is of another cluster, history or root epoch")
        if not self._upload.segment_branch:
            raise BackupRejected("the backup lacks its root")
        self._cipher = FrameCipher(file_key, self._upload.segment_branch, preamble)

    def _merge_pending(self, cipher: FrameCipher) -> None:
        pending = self._pending
        while len(pending) >= HEAD_BYTES:
            head = segment.read_head(bytes(pending[:HEAD_BYTES]))
            if len(pending) < head.size:
                return
            content = cipher.decrypt(bytes(pending[: head.size]))
            del pending[: head.size]
            self._take(open_frame(self.state, Frame(head.start, head.end, head.time_ms, content)))

    def _take(self, frame: OpenedFrame) -> None:
        if self._first.spans_until:
            self.spanning = frame
            return
        kept = set(self._first.kept_versions)
        for (key_id, number), version in frame.rows.get("versions", {}).items() if kept else ():
            old = self.state.versions.get((key_id, number))
            is_erased = old is not None and old.wrapped and not (version and version.wrapped)
            if is_erased and f"keys/{key_id}/versions/{number}" in kept:
                self.is_before_erasure = True
                raise FrameRejected(f"it erases keys/{key_id}/versions/{number}")
        merge_frame(self.state, frame)
        if not self.frames:
            drop_omitted(self.state)
        self.frames += 1


def find_position(header: pb.BackupHeader, ledger: SnapshotHeader) -> Position:
    """Returns where a backup ends. One from before 0.4.0 tells only its last log entry."""
    return decode_position(header.position) if header.HasField("position") else Position(ledger.index, 0, b"")
