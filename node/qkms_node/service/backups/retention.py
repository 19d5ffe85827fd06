"""Chooses the scheduled backups to delete.

Only the passing of an interval causes a regular backup. Whatever a call causes, such as the backup after a new
root or recovery key, is an extra one, and never counts against the regular ones. So no sequence of calls shortens
the period that the folder covers. Retention counts instead of comparing ages, so that a clock that jumps ahead
costs one backup, and not all.
"""

from collections import Counter
from collections.abc import Callable, Iterator, Sequence

from qkms.branches import MAX_STARTS, Branch
from qkms_node.service.backups.folder import Stored

MAX_EXTRA = 8
FIRST_EXTRA = 2
"""So many extra backups after each regular one stay as long as it does. Later calls cannot push them out."""


def list_expired(
    backups: Sequence[Stored], made: Stored, keep: int, is_intact: Callable[[Stored], bool]
) -> Iterator[Stored]:
    """Yields the backups to delete. `backups` must be sorted newest first.

    A backup expires if it is older than `made`, the one just made, and `keep` intact regular backups are newer.
    An extra backup also expires once `keep` intact extra ones, or MAX_EXTRA, are newer, unless it is among the
    first of its interval. That bounds the folder's size.
    """
    kept: Counter[bool] = Counter()
    for index, each in enumerate(backups):
        is_late_extra = all(one.is_extra for one in backups[index : index + FIRST_EXTRA + 1])
        if each < made and (kept[False] >= keep or (is_late_extra and kept[True] >= min(keep, MAX_EXTRA))):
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
