"""Lists what a backup folder holds: each history, where it forked, and how far a restore of it would reach.

A restore, `continue-alone` and a rehearsal each add a history to the folder, and the newest file need not be the
best one. This needs no key, so it finds damage but no forgery.
"""

import re
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path

from qkms.errors import BackupRejected
from qkms.fs import lookup
from qkms.fs.segment_files import FOLDER, Segment
from qkms.pki.backup_signature import locate_signature, read_signature, verify_content
from qkms.positions import Position
from qkms_client.errors import BackupInvalid
from qkms_client.formats.backup_file import is_made_before, read_history_start, read_info, read_position
from qkms_client.formats.segments import SegmentChain, convert_time, list_segments
from qkms_client.types.history import History
from qkms_client.types.roots import BackupInfo

_TIMED_IDS = range(10**15, 2**45 * 1000)
"""Ids of histories that are microseconds since 1970."""


@dataclass(frozen=True)
class StoredBackup:
    """A backup whose header can be read. `position`: None before 0.4.0. `start`: None before 0.5.0."""

    path: Path
    info: BackupInfo
    time: datetime
    position: Position | None
    start: History | None


@dataclass(frozen=True)
class Reach:
    """Where a backup and the segments after it end. `is_cut`: later changes are damaged, or behind a gap."""

    backup: StoredBackup
    is_signed: bool
    revision: int
    time: datetime
    key_count: int
    is_cut: bool = False
    warnings: Sequence[str] = ()


@dataclass
class StoredHistory:
    """The files of one history. `first_time`, `last_time` and `revision` span them all, whatever their state.

    `reaches`: of the backups worth restoring, best first. `damaged`: newer ones, each with its problem.
    """

    cluster_id: str
    id: int
    first_time: datetime
    last_time: datetime
    revision: int
    has_keys: bool
    backups: Sequence[StoredBackup]
    reaches: list[Reach] = field(default_factory=list)
    damaged: dict[StoredBackup, str] = field(default_factory=dict)

    @property
    def start(self) -> History | None:
        """How it began, if a backup tells."""
        return next((each.start for each in self.backups if each.start), None)

    @property
    def is_complete(self) -> bool:
        """Whether a restore would reach the last change of which the folder knows."""
        return bool(self.reaches) and not self.reaches[0].is_cut and self.reaches[0].revision >= self.revision


@dataclass(frozen=True)
class Inventory:
    """`histories`: oldest first. `unreadable`: the files `*.backup` without a header, each with its problem."""

    histories: Sequence[StoredHistory]
    unreadable: dict[Path, str]

    def list_current(self, cluster_id: str) -> list[StoredHistory]:
        """Returns the newest history with a backup, after those that went on when it had begun."""
        saved = [
            each for each in self.histories if each.cluster_id == cluster_id and (each.reaches or each.damaged)
        ]
        saved = [each for each in saved if each.has_keys] or saved
        return [each for each in saved if each is saved[-1] or each.last_time > saved[-1].first_time]

    def find_parent(self, history: StoredHistory) -> StoredHistory | None:
        """Returns the history from which another has forked. Revisions begin at the id of their history."""
        base = history.start.base_revision if history.start else -1
        earlier = (each for each in self.histories if each.cluster_id == history.cluster_id and each.id <= base)
        return max(earlier, key=lambda each: each.id, default=None)


def take_inventory(folder: Path, before: datetime | None = None) -> Inventory:
    """Reads a folder, as far as a restore to just `before` a time would. Raises BackupInvalid."""
    backups: defaultdict[tuple[int, str], list[StoredBackup]] = defaultdict(list)
    segments: defaultdict[tuple[int, str], list[Segment]] = defaultdict(list)
    unreadable = {}
    try:
        paths = lookup.list_folder(folder, "*.backup")
    except OSError as error:
        raise BackupInvalid(f"{folder} cannot be read: {error.strerror}; make it readable") from None
    for path in paths:
        try:
            backup = _read_backup(path)
        except (OSError, BackupInvalid) as error:
            unreadable[path] = error.message if isinstance(error, BackupInvalid) else error.strerror or str(error)
        else:
            backups[backup.info.history, backup.info.cluster_id].append(backup)
    for segment in list_segments(folder / FOLDER):
        segments[segment.header.history, segment.header.cluster_id].append(segment)
    histories = [_summarize(*key, backups[key], segments[key]) for key in sorted({*backups, *segments})]
    for history in histories:
        history.reaches = sorted(_follow_newest(history, folder / FOLDER, before), key=_rank, reverse=True)
    return Inventory(histories, unreadable)


def read_named_revision(path: Path) -> int | None:
    """Returns the revision in the name of a scheduled backup."""
    match = re.search(r"-[0-9]{8}T[0-9]{6}Z-r([0-9]+)-", path.name)
    return int(match[1]) if match else None


def _read_backup(path: Path) -> StoredBackup:
    with path.open("rb") as file:
        info = read_info(file)
        if info.create_time is None:
            raise BackupInvalid("its header has no time")
        return StoredBackup(path, info, info.create_time, read_position(file), read_history_start(file))


def _summarize(
    history_id: int, cluster_id: str, backups: list[StoredBackup], segments: list[Segment]
) -> StoredHistory:
    """Leaves out recovery sets without any key, such as that of a new cluster before its restore."""
    with_keys = {each.info.recovery_set_id for each in backups if each.info.key_count}
    with_keys |= {each.header.recovery_set_id for each in segments if each.last.key_count}
    if with_keys:
        backups = [each for each in backups if each.info.recovery_set_id in with_keys]
        segments = [each for each in segments if each.header.recovery_set_id in with_keys]
    times = [each.time for each in backups] + [convert_time(each.last.time_ms) for each in segments]
    revision = max([each.info.revision for each in backups] + [each.last.revision for each in segments])
    # The ledger's time at its first frame may still be that of the history before it.
    begun = datetime.fromtimestamp(history_id / 1e6, UTC) if history_id in _TIMED_IDS else min(times)
    first_time = min([begun, *(each.time for each in backups)])
    return StoredHistory(cluster_id, history_id, first_time, max(times), revision, bool(with_keys), backups)


def _follow_newest(history: StoredHistory, segments: Path, before: datetime | None) -> Iterator[Reach]:
    """Follows the newest backup of each kind. None reaches beyond a later, intact one to the recovery key."""
    kinds = set()
    # A clock may have been wrong, so the revision decides.
    for backup in sorted(history.backups, key=lambda each: (each.info.revision, each.time), reverse=True):
        if not is_made_before(backup.info, before):
            continue
        try:
            kind = is_signed, is_continued = _verify(backup.path), bool(backup.info.recovery_set_id)
        except (OSError, BackupRejected) as error:
            history.damaged[backup] = str(error)
            continue
        if kind not in kinds:
            kinds.add(kind)
            yield _follow(backup, is_signed, segments, before)
        if is_signed and is_continued:
            return


def _verify(path: Path) -> bool:
    """Returns whether a backup has a signature. Raises BackupRejected if it does not match, and OSError."""
    signature = None
    with suppress(OSError, BackupRejected):
        signature = read_signature(locate_signature(path))
    if signature is not None:
        with path.open("rb") as file:
            verify_content(file, signature)
    return signature is not None


def _follow(backup: StoredBackup, is_signed: bool, segments: Path, before: datetime | None) -> Reach:
    if backup.position is None:
        return Reach(backup, is_signed, backup.info.revision, backup.time, backup.info.key_count)
    chain = SegmentChain(segments, backup.info, backup.position, before)
    while (run := chain.take_run()) is not None:
        chain.advance(run, run.frames[-1].head.end)
    time = max(chain.end_time or backup.time, backup.time)
    return Reach(backup, is_signed, chain.revision, time, chain.key_count, chain.is_cut(), chain.list_warnings())


def _rank(reach: Reach) -> tuple[int, bool, bool]:
    return reach.revision, reach.is_signed, bool(reach.backup.info.recovery_set_id)
