"""Lists what a backup folder holds: each history, where it forked, and how far a restore of it would reach.

A restore and `continue-alone` each add a history to the folder, and a clone adds a branch to a history. So the
newest file need not be the best one. This needs no key, so it finds damage but no forgery.
"""

import re
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path

from qkms.backups.places import place_audit_copy, place_segment
from qkms.backups.segment_files import FOLDER, Segment
from qkms.backups.signature import locate_signature, read_signature, verify_content
from qkms.branches import Branch, Place, list_branches
from qkms.errors import BackupRejected
from qkms.fs import lookup
from qkms.positions import Position
from qkms_client.backups.backup_file import (
    OpenedBackup,
    is_made_before,
    read_history_start,
    read_info,
    read_place,
    read_position,
)
from qkms_client.backups.segments import (
    SegmentChain,
    convert_time,
    describe_unreadable,
    format_time,
    list_segments,
)
from qkms_client.errors import BackupInvalid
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
    place: Place


@dataclass(frozen=True)
class Reach:
    """How far a backup and the segments after it reach.

    If `is_cut`, there are later changes, but they are damaged or lie behind a gap.
    """

    backup: StoredBackup
    is_signed: bool
    revision: int
    time: datetime
    key_count: int
    is_cut: bool = False
    warnings: Sequence[str] = ()


@dataclass
class StoredHistory:
    """The files of one history.

    A history to which a clone has written is listed once for each `branch`. The files from before the fork count
    for each of them. `first_time`, `last_time` and `revision` cover all files, whether or not they are usable.

    Attributes:
        reaches: How far each backup that is worth restoring reaches, the best first.
        damaged: Newer backups that cannot be used, each with its problem.
        own_files: The files that no other branch needs. They are listed only on request.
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
    branch: Branch | None = None
    own_files: list[Path] = field(default_factory=list)

    @property
    def branch_id(self) -> str:
        """The id of its branch; empty if the history has only one."""
        return self.branch.id if self.branch else ""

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
    """The content of a backup folder.

    Attributes:
        histories: The histories, the oldest first.
        unreadable: The files `*.backup` that have no valid header, each with its problem.
        read_errors: The backups and signatures that the system failed to read. They may well be intact.
    """

    histories: Sequence[StoredHistory]
    unreadable: dict[Path, str]
    read_errors: dict[Path, OSError] = field(default_factory=dict)

    def describe_read_error(self) -> str:
        """Says why a restore or recovery must stop, and how to go on; empty if every file could be read."""
        for path, error in self.read_errors.items():
            return (
                f"{describe_unreadable(error, path)}. To go on without the keys and withdrawals that only this "
                "backup may have, move it out of the folder, or use a copy of the folder without it"
            )
        return ""

    def list_current(self, cluster_id: str) -> list[StoredHistory]:
        """Returns the histories that may be the current one.

        The result ends with each branch of the newest history that has a backup. Before those come older histories
        that were still being written after that one had begun.
        """
        saved = [
            each for each in self.histories if each.cluster_id == cluster_id and (each.reaches or each.damaged)
        ]
        saved = [each for each in saved if each.has_keys] or saved
        if not saved:
            return []
        newest = saved[-1]
        # A branch without a backup cannot be restored, but it may still be the right one.
        branches = [each for each in self.histories if (each.cluster_id, each.id) == (cluster_id, newest.id)]
        return [each for each in saved if each.id != newest.id and each.last_time > newest.first_time] + branches

    def find_parent(self, history: StoredHistory) -> StoredHistory | None:
        """Returns the history from which another has forked. Revisions begin at the id of their history."""
        base = history.start.base_revision if history.start else -1
        earlier = (each for each in self.histories if each.cluster_id == history.cluster_id and each.id <= base)
        return max(earlier, key=lambda each: each.id, default=None)


def take_inventory(folder: Path, before: datetime | None = None, *, lists_files: bool = False) -> Inventory:
    """Reads a folder, as far as a restore to just `before` a time would. Raises BackupInvalid.

    With `lists_files`, each branch gets its `own_files`, for which every file of a forked folder is opened.
    """
    inventory = _list_histories(folder, folder / FOLDER)
    if lists_files and any(each.branch for each in inventory.histories):
        inventory = _list_histories(folder, folder / FOLDER, lists_files=True)
    for history in inventory.histories:
        reaches = _follow_newest(history, folder / FOLDER, before, inventory.read_errors)
        history.reaches = sorted(reaches, key=_rank, reverse=True)
    return inventory


def choose_branch(segments: Path, backup: OpenedBackup, branch_id: str = "") -> Branch | None:
    """Returns the branch on which a folder of segments continues a backup; None if no clone has written there.

    Raises:
        BackupInvalid: Several branches continue the backup and `branch_id` is empty, or it names none of them.
    """
    origin = backup.info.cluster_id, backup.info.history
    listed = _list_histories(segments.parent, segments, {origin: backup.place}).histories
    if branch_id and all(each.branch_id != branch_id for each in listed):
        raise BackupInvalid(f"{segments.parent} has no such branch; `qkms backup check` lists those that it has")
    forked = {each.branch: each for each in listed if each.branch and (each.cluster_id, each.id) == origin}
    fitting = [branch for branch in forked if branch.has(backup.place)]
    if not fitting:
        return Branch(backup.place.marks) if forked else None
    chosen = [branch for branch in forked if branch.id == branch_id] or fitting
    if len(chosen) == 1 and chosen[0] in fitting:
        return chosen[0]
    choices = "; ".join(f"{each.id}, up to {format_time(forked[each].last_time)}" for each in fitting)
    raise BackupInvalid(
        f"{segments.parent} has forked; name a branch that continues this backup with --branch "
        f"({choices}). `qkms backup check` describes them"
    )


def _list_histories(
    folder: Path,
    segment_folder: Path,
    elsewhere: Mapping[tuple[str, int], Place] | None = None,
    *,
    lists_files: bool = False,
) -> Inventory:
    """Reads only headers and ends of files. `elsewhere` has a backup that may be stored outside the folder."""
    backups: defaultdict[tuple[int, str], list[StoredBackup]] = defaultdict(list)
    segments: defaultdict[tuple[int, str], list[Segment]] = defaultdict(list)
    unreadable = {}
    read_errors: dict[Path, OSError] = {}
    try:
        paths = lookup.list_folder(folder, "*.backup")
    except OSError as error:
        raise BackupInvalid(f"{folder} cannot be read: {error.strerror}; make it readable") from None
    for path in paths:
        try:
            backup = _read_backup(path)
        except (OSError, BackupInvalid) as error:
            unreadable[path] = error.message if isinstance(error, BackupInvalid) else error.strerror or str(error)
            _note_read_error(read_errors, path, error)
        else:
            backups[backup.info.history, backup.info.cluster_id].append(backup)
    for segment in list_segments(segment_folder, with_joined=lists_files):
        segments[segment.header.history, segment.header.cluster_id].append(segment)
    histories: list[StoredHistory] = []
    for key in sorted({*backups, *segments}):
        history_id, cluster_id = key
        outside = (elsewhere or {}).get((cluster_id, history_id))
        histories += _split(
            folder, history_id, cluster_id, backups[key], segments[key], outside, lists_files=lists_files
        )
    return Inventory(histories, unreadable, read_errors)


def _note_read_error(read_errors: dict[Path, OSError], path: Path, error: Exception) -> None:
    """Adds the error to `read_errors` if the system failed to read a file that may be intact.

    It ignores a damaged file, a folder with the name of a backup, and a file that retention has just deleted.
    """
    if isinstance(error, OSError) and not isinstance(error, FileNotFoundError | IsADirectoryError):
        read_errors[path] = error


def read_named_revision(path: Path) -> int | None:
    """Returns the revision in the name of a scheduled backup."""
    match = re.search(r"-[0-9]{8}T[0-9]{6}Z-r([0-9]+)-", path.name)
    return int(match[1]) if match else None


def _read_backup(path: Path) -> StoredBackup:
    with path.open("rb") as file:
        info = read_info(file)
        if info.create_time is None:
            raise BackupInvalid("its header has no time")
        return StoredBackup(
            path, info, info.create_time, read_position(file), read_history_start(file), read_place(file)
        )


def _split(
    folder: Path,
    history_id: int,
    cluster_id: str,
    backups: list[StoredBackup],
    segments: list[Segment],
    outside: Place | None,
    *,
    lists_files: bool,
) -> Iterator[StoredHistory]:
    """Yields a history, or each of its branches.

    Leaves out recovery sets without any key, such as that of a new cluster before its restore.
    """
    with_keys = {each.info.recovery_set_id for each in backups if each.info.key_count}
    with_keys |= {each.header.recovery_set_id for each in segments if each.last.key_count}
    if with_keys:
        backups = [each for each in backups if each.info.recovery_set_id in with_keys]
        segments = [each for each in segments if each.header.recovery_set_id in with_keys]
    places = {each.path: each.place for each in backups} | {each.path: place_segment(each) for each in segments}
    branches = list_branches([*places.values(), *filter(None, [outside])])
    if len(branches) == 1 or not with_keys:
        yield _summarize(history_id, cluster_id, backups, segments, has_keys=bool(with_keys))
        return
    if lists_files:
        places |= _place_other_files(folder, f"{cluster_id}@{history_id}@*.jsonl", backups)
    owners = {path: [branch for branch in branches if branch.has(place)] for path, place in places.items()}
    for branch in branches:
        its_backups = [each for each in backups if branch in owners[each.path]]
        its_segments = [each for each in segments if branch in owners[each.path]]
        if its_backups or its_segments:
            history = _summarize(history_id, cluster_id, its_backups, its_segments, has_keys=True)
            history.branch = branch
            history.own_files = sorted(path for path in owners if lists_files and owners[path] == [branch])
            yield history


def _place_other_files(folder: Path, audit_pattern: str, backups: list[StoredBackup]) -> dict[Path, Place]:
    """Returns the places of the signatures and audit files. Raises BackupInvalid."""
    try:
        signatures = {locate_signature(each.path): each.place for each in backups}
        places = {path: place for path, place in signatures.items() if lookup.exists(path)}
        for path in lookup.list_folder(folder / "audit", audit_pattern):
            with suppress(FileNotFoundError):
                places[path] = place_audit_copy(path)
    except OSError as error:
        raise BackupInvalid(f"{error.filename} cannot be read: {error.strerror}; make it readable") from None
    return places


def _summarize(
    history_id: int, cluster_id: str, backups: list[StoredBackup], segments: list[Segment], *, has_keys: bool
) -> StoredHistory:
    times = [each.time for each in backups] + [convert_time(each.last.time_ms) for each in segments]
    revision = max([each.info.revision for each in backups] + [each.last.revision for each in segments])
    # The ledger's time at its first frame may still be that of the history before it.
    begun = datetime.fromtimestamp(history_id / 1e6, UTC) if history_id in _TIMED_IDS else min(times)
    first_time = min([begun, *(each.time for each in backups)])
    return StoredHistory(cluster_id, history_id, first_time, max(times), revision, has_keys, backups)


def _follow_newest(
    history: StoredHistory, segments: Path, before: datetime | None, read_errors: dict[Path, OSError]
) -> Iterator[Reach]:
    """Yields the reach of the newest intact backup of each kind, and notes damaged backups in `history`.

    Backups differ in kind by whether they are signed, and whether they are encrypted to the recovery key. The
    search ends at the first that is both, because no older backup reaches further.
    """
    kinds = set()
    # A clock may have been wrong, so the revision decides.
    for backup in sorted(history.backups, key=lambda each: (each.info.revision, each.time), reverse=True):
        if not is_made_before(backup.info, before):
            continue
        try:
            kind = is_signed, is_continued = _verify(backup.path), bool(backup.info.recovery_set_id)
        except (OSError, BackupRejected) as error:
            history.damaged[backup] = str(error)
            _note_read_error(read_errors, backup.path, error)
            continue
        if kind not in kinds:
            kinds.add(kind)
            yield _follow(backup, is_signed, segments, before, history.branch)
        if is_signed and is_continued:
            return


def _verify(path: Path) -> bool:
    """Returns whether a backup has a signature. Raises BackupRejected if it does not match, and OSError."""
    signature = None
    with suppress(FileNotFoundError, BackupRejected):
        signature = read_signature(locate_signature(path))
    if signature is not None:
        with path.open("rb") as file:
            verify_content(file, signature)
    return signature is not None


def _follow(
    backup: StoredBackup, is_signed: bool, segments: Path, before: datetime | None, branch: Branch | None
) -> Reach:
    if backup.position is None:
        return Reach(backup, is_signed, backup.info.revision, backup.time, backup.info.key_count)
    chain = SegmentChain(segments, backup.info, backup.position, before, branch)
    while (run := chain.take_run()) is not None:
        chain.advance(run, run.frames[-1].head.end)
    time = max(chain.end_time or backup.time, backup.time)
    return Reach(backup, is_signed, chain.revision, time, chain.key_count, chain.is_cut(), chain.list_warnings())


def _rank(reach: Reach) -> tuple[int, bool, bool]:
    return reach.revision, reach.is_signed, bool(reach.backup.info.recovery_set_id)
