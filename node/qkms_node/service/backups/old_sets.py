"""Tells how long the shares of each replaced recovery set are still needed for this node's backup folder.

They are needed for as long as retention would keep the backups that they open. The files of an earlier history
are never deleted. But unless it has changes that a recovery gave up, they too only hold older states.
"""

import asyncio
from collections.abc import Iterable, Sequence
from contextlib import suppress
from pathlib import Path

from qkms.backups.parts import PartIndex
from qkms.backups.segment_files import FOLDER, SUFFIX, read_segment
from qkms.errors import BackupRejected
from qkms.v1 import cluster_pb2 as pb
from qkms_node.config.backup import BackupSection
from qkms_node.config.node import Config
from qkms_node.ledger.history.records import HistoryRecord
from qkms_node.service.backups.folder import BackupFolder, Stored
from qkms_node.service.backups.series import Series
from qkms_node.service.detached import run_detached

PATIENCE_S = 2.0


async def survey_old_sets(config: Config, own: Series, histories: Sequence[HistoryRecord]) -> pb.OldRecoverySets:
    """Reads the backup folder. `own` is the present series, and `histories` are those that led to it."""
    if config.backup is None:
        return pb.OldRecoverySets(problem=f"{config.node.id} has no backup folder")
    try:
        async with asyncio.timeout(PATIENCE_S):
            return await run_detached(_survey, config, config.backup, own, histories)
    except OSError as error:
        return pb.OldRecoverySets(problem=f"{config.backup.dir} cannot be read: {error.strerror or 'it is slow'}")


def _survey(
    config: Config, section: BackupSection, own: Series, histories: Sequence[HistoryRecord]
) -> pb.OldRecoverySets:
    backups = BackupFolder(section.dir, config.cluster.id, config.node).list_backups(is_strict=True)
    by_set: dict[str, list[Stored]] = {}
    for each in backups:
        by_set.setdefault(each.lineage.series.recovery_set, []).append(each)
    if own.recovery_set not in by_set:
        return pb.OldRecoverySets(problem=f"{section.dir} has no backup of the present set yet")
    found = pb.OldRecoverySets(folder=str(section.dir))
    oldest_ms = min(each.create_ms for each in by_set.pop(own.recovery_set))
    for set_id, stored in by_set.items():
        # A set's segments go on until the first backup of a later one.
        end_ms = min((x.create_ms for x in backups if x.create_ms > stored[0].create_ms), default=oldest_ms)
        old = found.sets.add(set_id=set_id, backups=len(stored))
        earlier = (each for each in stored if each.lineage.series.history != own.history)
        if all(_is_inherited(section.dir, config.cluster.id, each, histories) for each in _list_newest(earlier)):
            old.needed_until.FromMilliseconds(end_ms + section.keep * section.interval_ms)
    return found


def _list_newest(backups: Iterable[Stored]) -> list[Stored]:
    """Returns the newest backup of each history."""
    return list({each.lineage.series.history: each for each in sorted(backups)}.values())


def _is_inherited(folder: Path, cluster_id: str, newest: Stored, histories: Sequence[HistoryRecord]) -> bool:
    """Whether the cluster has continued from a state that has all the changes of a backup's series."""
    series = newest.lineage.series
    revisions = [newest.revision]

    def read(path: Path) -> bool:
        with suppress(BackupRejected, FileNotFoundError):
            if segment := read_segment(path):
                revisions.append(segment.last.revision)
                return True
        return False

    PartIndex(folder / FOLDER, f"{cluster_id}@{series.history}@{series.recovery_set}@", SUFFIX).visit(read)
    successor = min(
        (each for each in histories if each.history_id > series.history), key=lambda x: x.history_id, default=None
    )
    is_ancestor = not series.history or any(each.history_id == series.history for each in histories)
    return is_ancestor and successor is not None and max(revisions) <= successor.base_revision
