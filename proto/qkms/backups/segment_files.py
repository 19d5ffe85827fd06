"""Reads the segments in a backup folder without any key, so nothing here is authenticated. Raises OSError.

A segment is stored as `parts` with the stem `CLUSTER@HISTORY@RECOVERY_SET@EPOCH@NODE@TIME-CHECKSUM`. Their numbers
are those of its frames, and the checksum is that of its header, which has none of its own. Release 0.4.0 appends
to one file, whose name ends with `TIME-RANDOM`; a crash may tear its last frame, or its header.
"""

import hashlib
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from os import SEEK_END
from pathlib import Path
from typing import BinaryIO

from google.protobuf.message import DecodeError

from qkms.backups.parts import parse_part
from qkms.crypto import segment
from qkms.crypto.segment import HEAD_BYTES, FrameHead
from qkms.errors import BackupRejected
from qkms.fs import lookup
from qkms.positions import Position
from qkms.v1 import cluster_pb2 as pb

FOLDER = "segments"
SUFFIX = ".segment"


@dataclass(frozen=True)
class Segment:
    """A segment file with at least one whole frame.

    Attributes:
        last: The head of the last undamaged frame.
        is_whole: Whether the file ends with that frame.
    """

    path: Path
    header: pb.BackupHeader
    preamble: bytes
    last: FrameHead
    is_whole: bool


@dataclass(frozen=True)
class StoredFrame:
    """A whole frame, and where it begins."""

    offset: int
    head: FrameHead


@dataclass(frozen=True)
class Scan:
    """All that can be read of a segment file.

    Attributes:
        runs: The undamaged frames, split into a new list wherever one is missing.
        end: The head of the last frame, even if the rest of that frame is damaged. It is None if it cannot be
            read.
    """

    segment: Segment | None
    runs: list[list[StoredFrame]]
    problems: list[str]
    end: FrameHead | None


def name_segment(header: pb.BackupHeader, preamble: bytes) -> str:
    """Returns the stem of a segment's parts."""
    fields = header.cluster_id, header.history, header.recovery_set_id, header.active_epoch, header.node_id
    return "@".join(map(str, fields)) + f"@{header.create_time.ToDatetime():%Y%m%dT%H%M%SZ}-{_hash(preamble)}"


def decode_position(position: pb.LedgerPosition) -> Position:
    """Converts a position from its message."""
    return Position(position.index, position.number, position.check)


def encode_position(position: Position) -> pb.LedgerPosition:
    """Converts a position to its message."""
    return pb.LedgerPosition(index=position.index, number=position.number, check=position.check)


def list_paths(folder: Path, *fields: object) -> list[Path]:
    """Returns the segments whose names begin with these fields; none if there is no such folder."""
    prefix = "".join(f"{each}@" for each in fields)
    try:
        return sorted(path for path in folder.iterdir() if path.name.startswith(prefix) and path.suffix == SUFFIX)
    except FileNotFoundError, NotADirectoryError:
        return []


def read_segment(path: Path) -> Segment | None:
    """Returns None if the file ends before its first frame does. Raises BackupRejected if that is damaged."""
    if not lookup.is_file(path):
        return None
    with path.open("rb") as file:
        start = file.read(segment.MAX_PREAMBLE_BYTES)
        try:
            encoded, preamble = segment.read_preamble(start)
            header = pb.BackupHeader.FromString(encoded)
        except BackupRejected, DecodeError:
            if _read_last(file) is None:
                return None
            raise BackupRejected("its header is damaged") from None
        if (part := parse_part(path)) is not None and not part.stem.endswith(_hash(preamble)):
            raise BackupRejected("its header is damaged")
        last = _read_last(file)
        is_whole = last is not None
        if not is_whole:
            for frame in walk_frames(file, len(preamble), problems := list[str]()):
                last = frame.head
            if last is None and problems:
                raise BackupRejected(problems[0])
    return None if last is None else Segment(path, header, preamble, last, is_whole)


def scan_segment(path: Path, after: Position | None = None) -> Scan:
    """Verifies the checksums of a segment file, and returns its frames and problems.

    The result has neither if the file does not exist, or if it ends at or before the position `after`.
    """
    runs: list[list[StoredFrame]] = []
    problems: list[str] = []
    if not lookup.is_file(path):
        return Scan(None, runs, problems, None)
    with path.open("rb") as file:
        end = _read_last(file, may_be_damaged=True)
        part = parse_part(path)
        if part is not None and end is not None and end.counter != part.last:
            end = None
        if end is not None and after is not None and after.reaches(end.end):
            return Scan(None, runs, problems, end)
        try:
            found = read_segment(path)
        except BackupRejected as error:
            return Scan(None, runs, [str(error)], end)
        for frame in walk_frames(file, len(found.preamble), problems) if found else ():
            if not runs or not _follows(runs[-1][-1], frame):
                runs.append([])
            runs[-1].append(frame)
    if part is not None and not problems and sum(map(len, runs)) != part.span:
        problems.append("it is incomplete")
    return Scan(found, runs, problems, end)


def walk_frames(file: BinaryIO, offset: int, problems: list[str]) -> Iterator[StoredFrame]:
    """Yields the undamaged frames from `offset` on, and names the others in `problems`, except a torn last one."""
    number = 0
    file.seek(offset)
    while len(start := file.read(HEAD_BYTES)) == HEAD_BYTES:
        number += 1
        try:
            head = segment.read_head(start)
        except BackupRejected:
            # After a power failure, the end of a file may consist of zeros.
            if start[-1] or not _has_only_zeros(file):
                problems.append(f"frame {number} is damaged, and hides those after it")
            return
        number = head.counter
        frame = start + file.read(head.size - HEAD_BYTES)
        if len(frame) < head.size:
            return
        if segment.is_undamaged(frame):
            yield StoredFrame(offset, head)
        elif frame[-4:] == head.size.to_bytes(4, "big") or frame[-1] or not _has_only_zeros(file):
            problems.append(f"frame {number} is damaged")
        offset = file.seek(offset + head.size)


def _follows(earlier: StoredFrame, frame: StoredFrame) -> bool:
    return (earlier.offset + earlier.head.size, earlier.head.end) == (frame.offset, frame.head.start)


def _hash(preamble: bytes) -> str:
    return hashlib.sha256(preamble).hexdigest()[:8]


def _has_only_zeros(file: BinaryIO) -> bool:
    return not any(any(data) for data in iter(lambda: file.read(65_536), b""))


def _read_last(file: BinaryIO, *, may_be_damaged: bool = False) -> FrameHead | None:
    """Finds the last frame by its trailer."""
    length = file.seek(0, SEEK_END)
    file.seek(max(0, length - 4))
    size = int.from_bytes(file.read(4), "big")
    if size <= length:
        file.seek(length - size)
        with suppress(BackupRejected):
            head = segment.read_head(start := file.read(HEAD_BYTES))
            if head.size == size and (
                may_be_damaged or segment.is_undamaged(start + file.read(size - HEAD_BYTES))
            ):
                return head
    return None
