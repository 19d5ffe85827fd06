"""Writes, measures and deletes the segments in a backup folder. All methods block, and raise OSError."""

import sys
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import chain
from pathlib import Path

import structlog

from qkms.backups.parts import Part
from qkms.backups.places import place_segment
from qkms.backups.segment_files import (
    FOLDER,
    SUFFIX,
    Segment,
    decode_position,
    list_paths,
    name_segment,
    read_segment,
    scan_segment,
)
from qkms.branches import Branch, Place
from qkms.crypto import segment
from qkms.crypto.segment import FrameCipher
from qkms.errors import BackupRejected
from qkms.fs import lookup
from qkms.positions import Position
from qkms.v1 import cluster_pb2 as pb
from qkms_node.service.backups.buffer import Waiting
from qkms_node.service.backups.folder import ABANDONED_S, BackupFolder, Stored, stamp_reading
from qkms_node.service.backups.part_folder import PartFolder
from qkms_node.service.backups.series import Lineage, Series

log = structlog.get_logger(__name__)

FRESH_S = 10.0
"""A node does not read its own file for so long: a mount that caches writes would postpone the upload."""

_Spans = list[tuple[Position, Position]]


class OpenSegment:
    """A segment that this node is writing.

    Its frames are numbered as they are encrypted. So after a failed write it must be abandoned, or the next frame
    would follow a missing one.
    """

    def __init__(self, header: pb.BackupHeader, file_key: bytes, branch: bytes) -> None:
        self.lineage = Lineage(Series(header.history, header.recovery_set_id), header.active_epoch)
        self.end = decode_position(header.position)
        self.frames = 0
        self.preamble = segment.preamble(header.SerializeToString())
        self.stem = name_segment(header, self.preamble)
        self._cipher = FrameCipher(file_key, branch, self.preamble)

    def encrypt(self, waiting: Waiting) -> bytes:
        """Returns the next frame."""
        frame = waiting.frame
        self.frames = self.frames + 1
        self.end = frame.end
        return self._cipher.encrypt(
            frame.content, frame.start, frame.end, frame.time_ms, waiting.revision, waiting.key_count
        )


class SegmentFolder:
    """The segments of one cluster id, by any node."""

    def __init__(self, backups: BackupFolder, cluster_id: str, node_id: str) -> None:
        self._parts = PartFolder(backups, FOLDER, SUFFIX, _is_intact, _measure_header)
        self.path = self._parts.path
        self._backups = backups
        self._cluster_id = cluster_id
        self._node_id = node_id
        self._written: Part | None = None
        self._fresh: dict[Path, tuple[float, _Spans]] = {}
        self._scanned: dict[Path, tuple[object, _Spans]] = {}

    def write(self, opened: OpenSegment, frames: Sequence[Waiting]) -> bool:
        """Stores frames durably, as a new file. Returns whether the file before it is still there."""
        before = self._written
        first = opened.frames + 1
        pieces = chain([opened.preamble], map(opened.encrypt, frames))
        self._written = self._parts.write(opened.stem, first, opened.frames + len(frames), pieces)
        fresh = {path: known for path, known in self._fresh.items() if _is_fresh(known[0])}
        self._fresh = fresh | {self._written.path: (time.monotonic(), [(frames[0].frame.start, opened.end)])}
        return before is None or lookup.exists(before.path)

    def compact(self, own: set[Series], now_s: float, *, is_forked: bool) -> None:
        """Joins this node's small files of these series. A segment that has ended becomes one file."""
        prefixes = self._list_prefixes(own)

        def is_own(stem: str) -> bool:
            if is_forked:
                return self._parts.has_written(stem)
            return stem.startswith(prefixes) and stem.split("@")[-2] == self._node_id

        self._parts.compact(is_own, self._written.stem if self._written else "", sys.maxsize, now_s)

    def list_paths(self, own: set[Series]) -> list[Path]:
        """Returns the files of these series. Those of an earlier cluster may belong to another user."""
        prefixes = self._list_prefixes(own)
        return [path for path in list_paths(self.path) if path.name.startswith(prefixes)]

    def read_place(self, path: Path) -> tuple[Series, Place] | None:
        """Returns where a file ends; None if it is damaged or gone."""
        for found in _read_all([path]):
            return Series(found.header.history, found.header.recovery_set_id), place_segment(found)
        return None

    def find_newest_history(self) -> int:
        """Returns the highest id of a history that has segments here."""
        ids = (path.name.split("@")[1] for path in list_paths(self.path, self._cluster_id))
        return max((int(each) for each in ids if each.isdecimal()), default=0)

    def find_reach(self, lineage: Lineage, branch: Branch) -> Position | None:
        """Returns how far a restore of this branch would reach; None if it has no backup of this lineage."""
        backups = self._backups.list_intact(
            lambda each: each.lineage == lineage and each.position is not None and branch.has(each.place)
        )
        reach = next((each.position for each in backups), None)
        if reach is None:
            return None
        series = lineage.series
        paths = list_paths(self.path, self._cluster_id, series.history, series.recovery_set, lineage.epoch)
        scanned = self._scanned = {path: self._scan(path, reach, branch) for path in paths}
        for start, end in sorted(span for _, spans in scanned.values() for span in spans):
            if reach.reaches(start):
                reach = max(reach, end)
        return reach

    def delete_before(self, oldest: Stored, own: set[Series], may_delete: Callable[[Place], bool]) -> None:
        """Deletes the segments of the series in `own` whose changes are all in the backup `oldest`.

        Also deletes old files that have no readable frame.
        """
        for series in own:
            for path in list_paths(self.path, self._cluster_id, series.history, series.recovery_set):
                with suppress(FileNotFoundError):
                    if _is_obsolete(path, oldest, may_delete):
                        path.unlink()
        self._parts.delete_abandoned()

    def _list_prefixes(self, own: set[Series]) -> tuple[str, ...]:
        return tuple(f"{self._cluster_id}@{series.history}@{series.recovery_set}@" for series in own)

    def _scan(self, path: Path, after: Position, branch: Branch) -> tuple[object, _Spans]:
        if (fresh := self._fresh.get(path)) is not None and _is_fresh(fresh[0]):
            return fresh
        current = stamp_reading(path), after, branch
        if (known := self._scanned.get(path)) is not None and known[0] == current:
            return known
        try:
            scan = scan_segment(path, after)
        except FileNotFoundError:
            return None, []
        if scan.segment is not None and not branch.has(place_segment(scan.segment)):
            return current, []
        if scan.problems:
            log.warning("backup.segment_damaged", file=str(path), reason=scan.problems[0])
        return current, [(run[0].head.start, run[-1].head.end) for run in scan.runs]


def _is_fresh(written_s: float) -> bool:
    return time.monotonic() - written_s < FRESH_S


def _is_intact(part: Part) -> bool:
    scan = scan_segment(part.path)
    return len(scan.runs) == 1 and not scan.problems


def _measure_header(part: Part) -> int:
    found = next(_read_all([part.path]), None)
    return len(found.preamble) if found else 0


def _read_all(paths: Iterable[Path]) -> Iterator[Segment]:
    for path in paths:
        with suppress(BackupRejected, FileNotFoundError):
            if (found := read_segment(path)) is not None:
                yield found


def _is_obsolete(path: Path, oldest: Stored, may_delete: Callable[[Place], bool]) -> bool:
    found = next(_read_all([path]), None)
    if found is None:
        return path.stat().st_mtime < min(time.time(), oldest.create_ms / 1000) - ABANDONED_S
    if not may_delete(place_segment(found)):
        return False
    if oldest.position is None:
        return found.last.revision < oldest.revision
    return oldest.position.reaches(found.last.end)
