"""Judges the inventory of a backup folder for `qkms backup check`, and formats it."""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from functools import partial
from pathlib import Path

from qkms.backups.places import place_audit_copy
from qkms.backups.segment_files import FOLDER, list_paths
from qkms.plurals import count_of
from qkms_client.backups.inventory import Inventory, Reach, StoredHistory
from qkms_client.backups.segments import format_time
from qkms_client.types.enums import HistoryCause
from qkms_client.types.history import History, lacks_base

_WRITING_MS = 10_000
"""A running node may copy an audit record this long before it writes the change to a segment."""
_CAUSES = {
    HistoryCause.BACKUP_RESTORED: "a restore",
    HistoryCause.CONTINUED_ALONE: "continue-alone",
    HistoryCause.LOSS_ACCEPTED: "accept-loss",
    HistoryCause.HISTORY_KEPT: "keep-history",
}


@dataclass(frozen=True)
class CheckedHistory:
    """A history in a folder. A restore of `backup` reaches `revision`, at `end_time`, and has `key_count` keys.

    `is_current`: no later history has replaced it. `start` and `parent`: how and from which history it forked, if
    the folder tells. `problem`: why a restore would lack changes; empty if it would not.
    If a clone has written to it, it is listed for each `branch`, with the `own_files` that no other one needs.
    """

    cluster_id: str
    id: int
    is_current: bool
    first_time: datetime
    start: History | None
    parent: int | None
    backups: int
    problem: str
    backup: str | None = None
    revision: int = 0
    end_time: datetime | None = None
    key_count: int = 0
    branch: str = ""
    own_files: tuple[str, ...] = ()


def judge_history(inventory: Inventory, history: StoredHistory, audit: Sequence[Path]) -> CheckedHistory:
    """Sums up one history of an inventory. Raises OSError.

    The `audit` files must have been listed before the inventory was taken. Otherwise, what running nodes have
    written meanwhile would seem to be missing from the segments.
    """
    current = inventory.list_current(history.cluster_id)
    parent = inventory.find_parent(history)
    is_newest = history.has_keys and all(each.last_time < history.first_time for each in current)
    is_current = is_newest or history in current  # the newest may have only segments
    known = history.cluster_id, history.id, is_current, history.first_time, history.start
    facts = *known, parent.id if parent else None, len(history.backups)
    build = partial(CheckedHistory, branch=history.branch_id, own_files=tuple(map(str, history.own_files)))
    if not history.reaches:
        return build(*facts, "it has no intact backup, so it cannot be restored")
    best = history.reaches[0]
    problem = _check_segments(history, best, audit)
    if not history.is_complete:
        problem = "later changes are damaged, or need a file that the folder lacks"
    return build(*facts, problem, str(best.backup.path), best.revision, best.time, best.key_count)


def _check_segments(history: StoredHistory, best: Reach, audit: Sequence[Path]) -> str:
    """Missing segments at the end leave no gap. Only the audit copy shows that there were later changes."""
    backup = best.backup
    folder = backup.path.parent
    series = f"{history.cluster_id}@{history.id}@{backup.info.recovery_set_id or '*'}"
    later = []
    for path in (each for each in audit if each.match(f"{series}@*.jsonl")):
        with suppress(FileNotFoundError):  # a running node has joined it with others
            place = place_audit_copy(path)
            if place.revision > best.revision and (history.branch is None or history.branch.has(place)):
                later.append(place)
    if not later or backup.position is None:  # releases before 0.4.0 wrote no segments
        return ""
    times = [each.time_ms for each in later]
    if list_paths(folder / FOLDER, history.cluster_id, history.id):
        is_missing = max(times) - min(times) > _WRITING_MS
    else:  # the first change after a backup is the report of that backup
        is_missing = max(each.revision for each in later) > best.revision + 1
    advice = "copy the whole folder, or if this is the original, see in `qkms status` why backups have stopped"
    return f"`audit` shows later changes, which `{FOLDER}` lacks; {advice}" if is_missing else ""


def describe_history(history: CheckedHistory) -> Iterator[str]:
    """Yields the lines of one history."""
    state = "current" if history.is_current else "replaced"
    yield f"history {history.id} of cluster {history.cluster_id}: {state}"
    fields = {"began": _describe_start(history), "backups": str(history.backups)}
    if history.branch:
        fields["branch"] = f"{history.branch}, with {count_of(len(history.own_files), 'file')} of its own"
    if history.backup is not None:
        fields["restore from"] = history.backup
        fields["reaches"] = (
            f"{format_time(history.end_time)}, revision {history.revision}, {count_of(history.key_count, 'key')}"
        )
    if history.problem:
        fields["FAILED" if history.is_current else "incomplete"] = history.problem
    yield from (f"  {name + ':':14}{text}" for name, text in fields.items())


def _describe_start(history: CheckedHistory) -> str:
    start = history.start
    if start is None:
        return f"by {format_time(history.first_time)}, at an unknown fork" if history.id else "with the cluster"
    if lacks_base(start):
        return f"{format_time(start.start_time)}, by {_CAUSES[start.cause]}, at an unknown fork"
    parent = "" if history.parent is None else f" from history {history.parent}"
    return (
        f"{format_time(start.start_time)}, by {_CAUSES.get(start.cause, 'an unknown cause')}; forked{parent} at "
        f"revision {start.base_revision}, {format_time(start.base_time)}"
    )
