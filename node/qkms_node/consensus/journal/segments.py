"""The journal's files: a numbered chain of append-only segments.

Each segment begins with a Head that holds the complete state before its first entry, so earlier segments can be
removed once they hold no live entries. A new segment is written under a temporary name, fsynced and renamed.
Each append is followed by one fdatasync; nothing is ever overwritten. At load, the torn tail of the last segment
is truncated; any other damage is refused, naming file and offset.
"""

import os
from dataclasses import dataclass
from pathlib import Path

import msgspec

from qkms import system
from qkms.fs import lookup
from qkms_node.consensus.journal import records
from qkms_node.consensus.journal.records import Head, Record
from qkms_node.consensus.model.files import DiskFault, preallocate, publish, remove, sync_folder, write_all
from qkms_qkd.unreadable import UNREADABLE

_encoder = msgspec.msgpack.Encoder()
_SUFFIX = ".journal"


class JournalDamaged(Exception):
    """Data that was durable is unreadable; the message names file, offset and what to do."""

    code = "JOURNAL_DAMAGED"

    def __init__(self, path: Path, offset: int, problem: str) -> None:
        super().__init__(
            f"{path}: at byte {offset}: {problem}. This node cannot trust its log: check the disk, move the whole "
            "data directory aside and start the node again; it is rebuilt from the other members"
        )
        self.path = path
        self.offset = offset


@dataclass
class Segment:
    """A file of the journal.

    The live entries from index `low` on are all in this segment or later ones. So the earlier segments can be
    removed once a snapshot covers everything before `low`.
    """

    number: int
    path: Path
    low: int


@dataclass(frozen=True)
class LoadedSegment:
    """A segment as it was read from disk.

    Attributes:
        end: The offset at which the valid records end.
        torn: The size of the tail after `end`, which was written but never acknowledged.
    """

    number: int
    path: Path
    head: Head
    records: list[Record]
    last_flush: int
    end: int
    torn: int


def segment_paths(folder: Path) -> list[tuple[int, Path]]:
    """Returns number and path of every segment, in order."""
    return sorted(
        (int(path.stem), path) for path in lookup.list_folder(folder, f"*{_SUFFIX}") if path.stem.isdigit()
    )


def read_segments(folder: Path) -> list[LoadedSegment]:
    """Reads the records of every segment without changing the files. Raises JournalDamaged."""
    loaded: list[LoadedSegment] = []
    paths = segment_paths(folder)
    last_flush = 0
    for position, (number, path) in enumerate(paths):
        if position and number != paths[position - 1][0] + 1:
            raise JournalDamaged(path, 0, f"segment {paths[position - 1][0] + 1} is missing")
        data = path.read_bytes()
        found = records.scan(data, last_flush)
        if not found.records or found.records[0].kind != records.HEAD:
            raise JournalDamaged(path, 0, "the segment does not begin with a head record")
        if found.rest is not None and (position + 1 < len(paths) or found.rest.durable_at is not None):
            raise JournalDamaged(path, found.end, "a record that was durable is damaged")
        head = _head(path, found.records[0])
        if head.segment != number:
            raise JournalDamaged(path, 0, f"the head belongs to segment {head.segment}")
        torn = 0 if found.rest is None else len(data.rstrip(b"\0")) - found.end
        last_flush = found.records[-1].flush
        loaded.append(LoadedSegment(number, path, head, found.records[1:], last_flush, found.end, torn))
    return loaded


def _head(path: Path, record: Record) -> Head:
    try:
        head = msgspec.msgpack.decode(record.payload, type=Head)
    except UNREADABLE as error:
        raise JournalDamaged(path, record.offset, f"the head does not decode: {error}") from error
    if head.format != records.FORMAT:
        raise JournalDamaged(path, record.offset, f"format {head.format}; this node reads {records.FORMAT}")
    return head


class SegmentWriter:
    """Appends to the last segment of a folder and starts new ones."""

    def __init__(self, folder: Path, segment_bytes: int) -> None:
        self._folder = folder
        self._segment_bytes = segment_bytes
        self._segments: list[Segment] = []
        self._descriptor = -1
        self._end = 0
        self.flush_number = 1

    @property
    def full(self) -> bool:
        """True if the next records belong in a new segment."""
        return self._end >= self._segment_bytes

    @property
    def current(self) -> Segment:
        """The segment being written."""
        return self._segments[-1]

    def resume(self, segments: list[Segment], end: int, torn: int, flush_number: int) -> None:
        """Continues the last of `segments` at `end` and truncates what follows. Raises DiskFault."""
        self._segments = segments
        self._end = end
        self.flush_number = flush_number
        try:
            self._descriptor = os.open(self.current.path, os.O_RDWR | os.O_CLOEXEC)
            if torn:
                os.ftruncate(self._descriptor, end)
            preallocate(self._descriptor, max(self._segment_bytes, end))
            # The loaded data and the file name may have been only in the page cache; sync them before acting on
            # them.
            system.sync(self._descriptor)
        except OSError as error:
            raise DiskFault(f"{self.current.path}: cannot continue the journal: {error.strerror}") from error
        sync_folder(self._folder)

    def begin(self, head: Head) -> None:
        """Starts segment `head.segment`, which is durable on return. Raises DiskFault."""
        path = self._folder / f"{head.segment:012d}{_SUFFIX}"
        temporary = path.with_suffix(".tmp")
        first = records.encode(self.flush_number, records.HEAD, _encoder.encode(head))
        try:
            descriptor = os.open(temporary, os.O_RDWR | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)
            preallocate(descriptor, self._segment_bytes)
            write_all(descriptor, first, 0, temporary)
            system.sync(descriptor)
            publish(temporary, path)
        except OSError as error:
            raise DiskFault(f"{path}: cannot begin a journal segment: {error.strerror}") from error
        self.close()
        self._descriptor = descriptor
        self._end = len(first)
        self.flush_number += 1
        self._segments.append(Segment(head.segment, path, head.base_index + 1))

    def append(self, data: bytes) -> None:
        """Appends records of the current flush number, durable on return. Raises DiskFault."""
        write_all(self._descriptor, data, self._end, self.current.path)
        self._end += len(data)
        self.flush_number += 1

    def drop_before(self, index: int) -> None:
        """Removes segments without live entries after `index`, oldest first. Raises DiskFault."""
        keep = max((i for i, s in enumerate(self._segments) if s.low <= index + 1), default=0)
        for segment in self._segments[:keep]:
            remove(segment.path)
        if keep:
            self._segments = self._segments[keep:]
            sync_folder(self._folder)

    def close(self) -> None:
        """Closes the current file."""
        if self._descriptor >= 0:
            os.close(self._descriptor)
            self._descriptor = -1
