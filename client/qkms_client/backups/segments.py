"""Chooses, among the segments of all nodes, frames that continue a backup, and names what is left out.

It goes by the heads of the frames, which are in clear. The restoring node authenticates and merges them.
"""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from itertools import dropwhile
from pathlib import Path

from qkms.backups.parts import PartIndex, parse_part
from qkms.backups.places import place_segment
from qkms.backups.segment_files import SUFFIX, Segment, StoredFrame, read_segment, scan_segment
from qkms.branches import Branch
from qkms.crypto.backup import unwrap_file_key
from qkms.crypto.recovery import RecoveryKey
from qkms.errors import BackupRejected, CryptoError
from qkms.fs import lookup
from qkms.positions import Position
from qkms_client.errors import BackupInvalid
from qkms_client.types.frozen import frozen
from qkms_client.types.roots import BackupInfo


@frozen
class Run:
    """Frames that follow each other in one segment."""

    segment: Segment
    frames: Sequence[StoredFrame]

    def read(self, part_bytes: int) -> Iterator[bytes]:
        """Yields the frames in parts; fewer if the file has been cut. Raises BackupInvalid."""
        left = sum(frame.head.size for frame in self.frames)
        try:
            with self.segment.path.open("rb") as file:
                file.seek(self.frames[0].offset)
                while data := file.read(min(left, part_bytes)):
                    left -= len(data)
                    yield data
        except OSError as error:
            raise _build_unreadable(error, self.segment.path) from None

    def unwrap_key(self, key: RecoveryKey) -> bytes | None:
        """Returns the segment's file key; None if the shares do not open it."""
        header = self.segment.header
        bound = header.cluster_id, header.recovery_set_id, key.secret if header.has_secret else b""
        try:
            return unwrap_file_key(key.private, header.sealed_file_key, *bound)
        except CryptoError:
            return None


class SegmentChain:
    """Chooses the frames that follow a backup's `position`, up to the time `until`.

    `position`, `end_time`, `revision` and `key_count` say how far the frames merged so far reach. If a clone has
    written to the folder, `branch` says whose files to take. Raises BackupInvalid if a file cannot be read.
    """

    def __init__(
        self,
        folder: Path,
        backup: BackupInfo,
        position: Position,
        until: datetime | None = None,
        branch: Branch | None = None,
    ) -> None:
        self._branch = branch
        self.position = position
        self.end_time = backup.create_time
        self.revision = backup.revision
        self.key_count = backup.key_count
        self._backup = backup
        self._limit_ms = None if until is None else round(until.timestamp() * 1000)
        self._problems: list[str] = []
        self._damaged_ends: list[Position] = []
        self._damaged_s = 0.0
        """When the newest of the damaged files was written whose end is unknown."""
        self._folder = folder
        self._runs: list[Run] = []
        self._untried: list[Run] = []
        self._beyond: list[Run] = []
        """The first frame of each run that is later than `until`."""
        self._replaces_parts: dict[Path, bool] = {}
        """For each file that was read, whether the smaller parts within it can be left unread."""
        self._read_folder()

    def take_run(self) -> Run | None:
        """Returns the frames that continue `position` furthest; None at the end. Call `advance` afterwards."""
        self._untried = [run for run in self._untried if self._is_ahead(run.frames[-1])]
        fitting = [run for run in self._untried if self.position.reaches(run.frames[0].head.start)]
        if not fitting:
            return None
        best = max(
            fitting, key=lambda run: (run.frames[-1].head.end, len(run.frames))
        )  # a joined file stays longer
        self._untried = [run for run in self._untried if run is not best]
        return Run(best.segment, list(dropwhile(lambda frame: not self._is_ahead(frame), best.frames)))

    def advance(self, run: Run, position: Position, rejection: str = "") -> None:
        """Records the position that the node has reached by merging a run.

        If it has stopped before the end of the run, `rejection` is noted as the reason.
        """
        self.position = position
        for frame in run.frames:
            if self._is_ahead(frame):
                why = rejection or "the file has changed meanwhile"
                self._problems.append(f"{run.segment.path}: frame {frame.head.counter} is not used: {why}")
                if (
                    self._replaces_parts[run.segment.path]
                    and (part := parse_part(run.segment.path))
                    and part.span > 1
                ):
                    self._replaces_parts[run.segment.path] = False
                    self._read_folder()
                return
            self.end_time = convert_time(frame.head.time_ms)
            self.revision = frame.head.revision
            self.key_count = frame.head.key_count

    def list_spanning(self) -> list[Run]:
        """At the end: returns each node's frame that continues `position` beyond `until`, the shortest first."""
        fitting = (run for run in self._beyond if self.position.reaches(run.frames[0].head.start))
        return sorted(
            (run for run in fitting if self._is_ahead(run.frames[0])), key=lambda x: x.frames[0].head.end
        )

    def is_cut(self) -> bool:
        """At the end: whether a gap or damage keeps the chain from changes that it should reach."""
        ends = [run.frames[-1].head.end for run in self._runs if self._is_of_backup(run.segment)]
        reached_s = max(time.timestamp() if time else 0 for time in (self.end_time, self._backup.create_time))
        return self._damaged_s > reached_s or not all(map(self.position.reaches, ends + self._damaged_ends))

    def list_warnings(self) -> list[str]:
        """Names damaged and rejected frames, and the changes that the chain does not reach."""
        left = [(frame, run.segment) for run in self._runs for frame in run.frames if self._is_ahead(frame)]
        if not left:
            return self._problems
        frame, segment = min(left, key=lambda pair: pair[0].head.start)
        last = convert_time(max(each.head.time_ms for each, _ in left))
        why = "are behind a gap" if self._is_of_backup(segment) else "need a newer backup, or other shares"
        return [
            *self._problems,
            f"the segments continue this backup only up to {format_time(self.end_time)}. Later changes, up to "
            f"{format_time(last)}, {why}; they begin with frame {frame.head.counter} of {segment.path}",
        ]

    def _read_folder(self) -> None:
        def read(path: Path) -> bool:
            if path not in self._replaces_parts:
                self._replaces_parts[path] = self._add_runs(path)
            return self._replaces_parts[path]

        try:
            PartIndex(self._folder, f"{self._backup.cluster_id}@{self._backup.history}@", SUFFIX).visit(read)
        except OSError as error:
            raise _build_unreadable(error, self._folder) from None

    def _add_runs(self, path: Path) -> bool:
        """Returns whether the file is intact and of this branch, or ends before the position."""
        try:
            scan = scan_segment(path, self.position)
            if self._branch and scan.segment and not self._branch.has(place_segment(scan.segment)):
                return False
            if scan.problems and scan.end is not None:
                self._damaged_ends.append(scan.end.end)
            elif scan.problems:
                self._damaged_s = max(self._damaged_s, path.stat().st_mtime)
        except FileNotFoundError:  # retention, or it was joined with others
            return False
        self._problems += [f"{path}: {problem}" for problem in scan.problems]
        wanted = (list(filter(self._is_wanted, frames)) for frames in scan.runs)
        runs = [Run(scan.segment, frames) for frames in wanted if frames and scan.segment]
        self._runs += runs
        self._untried += (run for run in runs if self._is_of_backup(run.segment))
        for frames in scan.runs if scan.segment and self._is_of_backup(scan.segment) else ():
            later = [frame for frame in frames if self._is_ahead(frame) and not self._is_wanted(frame)]
            self._beyond += [Run(scan.segment, later[:1])] if later and scan.segment else []
        return scan.end is not None and not scan.problems

    def _is_wanted(self, frame: StoredFrame) -> bool:
        return self._is_ahead(frame) and (self._limit_ms is None or frame.head.time_ms < self._limit_ms)

    def _is_ahead(self, frame: StoredFrame) -> bool:
        return not self.position.reaches(frame.head.end)

    def _is_of_backup(self, segment: Segment) -> bool:
        header = segment.header
        backup = self._backup
        return (header.recovery_set_id, header.active_epoch) == (backup.recovery_set_id, backup.active_epoch)


def list_segments(folder: Path, *, with_joined: bool = False) -> list[Segment]:
    """Returns the files whose header and at least one frame can be read. Raises BackupInvalid.

    Unless `with_joined` is set, it leaves out the parts that a node has joined into one of these files.
    """
    reject_broken_link(folder)
    found = []

    def read(path: Path) -> bool:
        with suppress(BackupRejected, FileNotFoundError):
            if segment := read_segment(path):
                found.append(segment)
                part = parse_part(path)
                return not with_joined and part is not None and part.last == segment.last.counter
        return False

    try:
        PartIndex(folder, "", SUFFIX).visit(read)
    except OSError as error:
        raise _build_unreadable(error, folder) from None
    return found


def reject_broken_link(folder: Path) -> None:
    """Raises BackupInvalid if a folder of segments or audit files, or such a file in it, is a link to nothing.

    The link's target may be on an unmounted disk, so it must not pass for a file that retention has deleted.
    """
    try:
        if lookup.is_symlink(folder) and not lookup.is_dir(folder):
            raise BackupInvalid(
                f"{folder} is a link to {folder.readlink()}, where there is no folder; mount or copy that folder. "
                "To go on without the later changes in it, remove the link"
            )
        for path in lookup.list_links(folder):
            if "@" in path.name and not lookup.exists(path):
                raise BackupInvalid(
                    f"{path} is a link to {path.readlink()}, where there is no file; mount or copy that file. "
                    "To go on without the changes in it, remove the link"
                )
    except OSError as error:
        raise _build_unreadable(error, folder) from None


def _build_unreadable(error: OSError, path: Path) -> BackupInvalid:
    """Returns the error for a segment that cannot be read. Skipping the segment could lose keys."""
    return BackupInvalid(describe_unreadable(error, path))


def describe_unreadable(error: OSError, path: Path) -> str:
    """Says which file the system failed to read, and what to do."""
    advice = "make it readable"
    if isinstance(error, PermissionError):
        advice = "run this as the node's user (sudo -u qkms), or on a copy of the folder that you can read"
    return f"{error.filename or path} cannot be read: {error.strerror or error}; {advice}"


def convert_time(time_ms: int) -> datetime:
    """Returns a time of the ledger."""
    return datetime.fromtimestamp(time_ms / 1000, UTC)


def format_time(time: datetime | None) -> str:
    """Returns a time as messages about a folder show it."""
    return f"{time:%Y-%m-%d %H:%M:%S} UTC" if time else "an unknown time"
