"""Chooses what to restore or recover from a folder, and finds the segments and audit log beside a backup."""

import errno
import os
from collections.abc import Iterator, Sequence
from datetime import datetime
from pathlib import Path

import click

from qkms.backups.places import has_audit_copies
from qkms.backups.segment_files import FOLDER
from qkms.fs import lookup
from qkms.plurals import count_of
from qkms_client.backups.backup_file import is_made_before
from qkms_client.backups.inventory import Inventory, Reach, StoredHistory, read_named_revision, take_inventory
from qkms_client.backups.segments import format_time, reject_broken_link
from qkms_client.cli.printing.output import warn

_ADVICE = "name the backup to restore"
_BRANCH_ADVICE = "choose one with --branch"

branch_option = click.option(
    "--branch",
    default="",
    metavar="ID",
    help="If the backups in the folder have forked, take this branch. `qkms backup check` lists them.",
)


def choose_backup(folder: Path, before: datetime | None, branch: str = "") -> Path:
    """Returns the backup that reaches furthest. Raises click.UsageError if that could be the wrong one."""
    inventory, saved = _read_folder(folder, before, "--audit-until")
    # A branch decides only within its history. A later history may continue that branch, or the clone's.
    chosen = _select_branch(folder, saved, branch)
    current = inventory.list_current(saved[0].cluster_id)
    *rivals, history = chosen + [each for each in current if all(each.id != one.id for one in chosen)]
    if rivals and chosen:
        choices = "; ".join(f"history {each.id}: {_describe(each)}" for each in (*rivals, history))
        raise click.UsageError(
            f"--branch does not decide between the histories of {folder} ({choices}); {_ADVICE}"
        )
    if rivals:
        advice = _BRANCH_ADVICE if all(each.id == history.id for each in rivals) else _ADVICE
        raise click.UsageError(f"{describe_rivals(folder, [*rivals, history])}; {advice}")
    best = history.reaches[0] if history.reaches else None
    # Passing over a backup could restore an older state unnoticed.
    for path, problem, revision in _list_unusable(inventory, history):
        if best is None or revision is None or revision > best.revision:
            older = next((each for each in reversed(saved) if each.reaches), None)
            way = f"copy it again, or name the best other one: {_describe(older)}" if older else "copy it again"
            raise click.UsageError(f"{path} cannot be read: {problem}; {way}")
        is_earlier = revision < history.id  # revisions begin at the id of their history
        why = "it is of an earlier history" if is_earlier else "another backup and its segments reach as far"
        warn(f"{path} is passed over, because {why}: {problem}")
    assert best is not None
    for warning in _list_warnings(inventory, history, best, before):
        warn(warning)
    return best.backup.path


def choose_each_history(folder: Path, before: datetime | None, branch: str = "") -> list[Path]:
    """Returns the backup that reaches furthest in each history, newest first. Raises click.UsageError."""
    inventory, saved = _read_folder(folder, before, "--at")
    # Two branches give the same version numbers to different material, so only one can be searched.
    chosen = _select_branch(folder, saved, branch)
    if not chosen and (forked := [each for each in inventory.histories if each.branch]):
        raise click.UsageError(f"{describe_rivals(folder, forked)}; {_BRANCH_ADVICE}")
    for each in saved:
        if each.branch and all(each.id != one.id for one in chosen):
            warn(f"branch {each.branch_id} of another history is not searched; to do so, give it as --branch")
    saved = [each for each in saved if not each.branch or each in chosen]
    for path, problem in {path: why for each in saved for path, why, _ in _list_unusable(inventory, each)}.items():
        warn(f"{path} is not searched: {problem}")
    if not (paths := [each.reaches[0].backup.path for each in reversed(saved) if each.reaches]):
        raise click.UsageError(f"{folder} has no intact backup with keys; copy it again")
    return paths


def list_backups_of(folder: Path, chosen: Sequence[Path], before: datetime | None) -> list[Path]:
    """Returns every backup of the histories to which the `chosen` ones belong, newest first."""
    histories = take_inventory(folder, before).histories
    own = (each for each in histories if each.reaches and each.reaches[0].backup.path in chosen)
    backups = {each for history in own for each in history.backups if each not in history.damaged}
    ranked = sorted(backups, key=lambda each: (each.info.revision, each.time), reverse=True)
    return [each.path for each in ranked if is_made_before(each.info, before)]


def describe_rivals(folder: Path, histories: list[StoredHistory]) -> str:
    """Names histories of which the folder cannot tell the right one."""
    if all(history.branch for history in histories):
        each = "; ".join(f"branch {history.branch_id}: {_describe(history)}" for history in histories)
        return f"{folder} has forked: either a copy of the cluster has run, or the cluster went back ({each})"
    each = "; ".join(f"history {history.id}: {_describe(history)}" for history in histories)
    return f"{len(histories)} histories wrote to {folder} at the same time, as after a rehearsal ({each})"


def _select_branch(folder: Path, saved: list[StoredHistory], branch: str) -> list[StoredHistory]:
    chosen = [each for each in saved if branch and each.branch_id == branch]
    if branch and not chosen:
        raise click.UsageError(f"--branch: {folder} has no backup of such a branch; see qkms backup check")
    return chosen


def find_segments(backup: Path) -> Path | None:
    """Returns the folder of segments, if there is one beside the backup."""
    return next(filter(lookup.is_dir, _list_beside(backup, FOLDER)), None)


def find_audit_copy(backup: Path) -> Path | None:
    """Returns the folder to which nodes copy the audit log, if there is one beside the backup."""
    return next(filter(has_audit_copies, _list_beside(backup, "audit")), None)


def advise_access(problem: str) -> str:
    """Returns what to do if the problem is a missing permission; otherwise nothing."""
    advice = "run this as the node's user (sudo -u qkms), or on a copy of the folder that you can read"
    return advice if os.strerror(errno.EACCES) in problem else ""


def _list_beside(backup: Path, name: str) -> Iterator[Path]:
    """A backup may be named through a symbolic link. Raises BackupInvalid."""
    for folder in (backup.parent / name, Path(os.path.realpath(backup)).parent / name):
        reject_broken_link(folder)
        yield folder


def _read_folder(folder: Path, before: datetime | None, option: str) -> tuple[Inventory, list[StoredHistory]]:
    """Also returns the histories that have keys and a backup; there is at least one."""
    inventory = take_inventory(folder, before)
    if problem := inventory.describe_read_error():
        raise click.UsageError(problem)
    if len(clusters := sorted({each.cluster_id for each in inventory.histories if each.backups})) > 1:
        raise click.UsageError(f"{folder} has backups of {' and '.join(clusters)}; {_ADVICE}")
    if saved := [each for each in inventory.histories if each.has_keys and (each.reaches or each.damaged)]:
        return inventory, saved
    for path, problem in inventory.unreadable.items():
        raise click.UsageError(f"{path} cannot be read: {problem}; {_ADVICE}")
    when = f" from before {option}" if before else ""
    raise click.UsageError(f"{folder} has no file *.backup with keys{when}; {_ADVICE}")


def _list_unusable(inventory: Inventory, history: StoredHistory) -> Iterator[tuple[Path, str, int | None]]:
    """Yields the backups that may be a history's newest but cannot be used, with their problems and revisions."""
    yield from ((path, problem, read_named_revision(path)) for path, problem in inventory.unreadable.items())
    yield from ((each.path, problem, each.info.revision) for each, problem in history.damaged.items())


def _list_warnings(
    inventory: Inventory, history: StoredHistory, best: Reach, before: datetime | None
) -> Iterator[str]:
    if not best.is_signed and (signed := next((each for each in history.reaches if each.is_signed), None)):
        yield f"{best.backup.path} has no signature; if it is incomplete, name {_describe_reach(signed)}"
    for later in inventory.histories:
        is_later = later.cluster_id == history.cluster_id and later.id > history.id
        if is_later and later.has_keys and before is None:
            yield f"history {later.id} has changes up to {format_time(later.last_time)}, but no backup to restore"


def _describe(history: StoredHistory) -> str:
    return _describe_reach(history.reaches[0]) if history.reaches else "no intact backup"


def _describe_reach(reach: Reach) -> str:
    return f"{reach.backup.path}, which reaches {format_time(reach.time)} with {count_of(reach.key_count, 'key')}"
