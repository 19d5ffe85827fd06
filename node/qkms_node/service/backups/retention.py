"""Chooses the scheduled backups to delete."""

from collections import Counter
from collections.abc import Callable, Iterator, Sequence

from qkms.branches import MAX_STARTS, Branch
from qkms_node.service.backups.folder import Stored

MAX_EXTRA = 8


def list_expired(
    backups: Sequence[Stored], made: Stored, keep: int, is_intact: Callable[[Stored], bool]
) -> Iterator[Stored]:
    """Yields the backups to delete. `backups` must be sorted newest first.

    A backup expires if it is older than `made`, the one just made, and `keep` intact regular backups are newer.
    Extra backups are counted separately, so that root rotations cannot push the regular ones out of the folder. An
    extra backup also expires once `keep` intact extra ones, or MAX_EXTRA, are newer.
    """
    kept: Counter[bool] = Counter()
    for each in backups:
        if each < made and (kept[False] >= keep or (each.is_extra and kept[True] >= min(keep, MAX_EXTRA))):
            yield each
        else:
            kept[each.is_extra] += is_intact(each)


def list_overdue(backups: Sequence[Stored], branch: Branch, before_ms: int) -> list[Stored]:
    """Returns the backups from before `before_ms` since which nodes have started at least MAX_STARTS times.

    After a start, retention normally waits to see whether this node is a clone. It does not wait for these
    backups, because a node that keeps restarting would never finish its wait.
    """
    starts = [mark for mark in branch.marks if not mark.is_fork]
    if len(starts) < MAX_STARTS:
        return []
    return [each for each in backups if each.create_ms < before_ms and each.revision < starts[0].revision]
