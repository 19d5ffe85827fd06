"""Chooses the last state of each history in a backup folder, which a node then compares with the restored state.

A history is left out only if the restored state contains all of it. So a restore after a plain loss compares
nothing, and needs no shares that were replaced long ago.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import BinaryIO, NamedTuple

from qkms.backups.places import has_audit_copies
from qkms.branches import Branch
from qkms_client.backups.backup_file import OpenedBackup
from qkms_client.backups.inventory import StoredHistory, take_inventory
from qkms_client.backups.segments import format_time
from qkms_client.errors import BackupInvalid, RecoveryFailed
from qkms_client.types.enums import HistoryCause
from qkms_client.types.history import History, lacks_base

_SAME_HISTORY = 100_000
"""How far past a history's last known revision another may lie, and still count as part of that history.

A new history skips at least ten times as many revisions.
"""


class End(NamedTuple):
    """The newest backup of a history that could be opened. `problem` says why a newer one could not."""

    history: StoredHistory
    path: Path
    backup: OpenedBackup
    is_clone: bool
    problem: str


@dataclass
class Survey:
    """What the folders hold besides the restored state.

    Attributes:
        covered: Revisions up to which their histories are part of the restored state, or were compared with it.
        has_own_end: Whether the last state of the restored history is restored, or among `ends`.
        losses: What the restored history and its ancestors gave up.
        last_revision: The highest revision in the folders.
        rival_revision: The highest revision of the branches and histories that went on beside the restored one,
            and of those without keys, such as that of a mistaken restore.
    """

    covered: list[int] = field(default_factory=list)
    ends: list[End] = field(default_factory=list)
    has_own_end: bool = False
    warnings: list[str] = field(default_factory=list)
    losses: list[str] = field(default_factory=list)
    last_revision: int = 0
    rival_revision: int = 0


def find_folders(segments: str | Path | None, audit: Sequence[str | Path]) -> list[Path]:
    """Returns the backup folders to which segments and audit logs belong. Raises BackupInvalid."""
    folders = [] if segments is None else [Path(segments).absolute().parent]
    try:
        for source in map(Path, audit):
            copies = filter(has_audit_copies, (source, source / "audit"))
            folders += (each.absolute().parent for each in copies)
    except OSError as error:
        raise BackupInvalid(f"{error.filename} cannot be read: {error.strerror}; make it readable") from None
    return folders


def survey_folders(
    folders: Iterable[str | Path],
    backup: OpenedBackup,
    revision: int,
    branch: Branch | None,
    open_end: Callable[[BinaryIO], OpenedBackup],
) -> Survey:
    """Finds what to compare with a backup that its segments continue up to `revision`. Raises BackupInvalid."""
    survey = Survey([revision])
    histories: list[StoredHistory] = []
    for folder in dict.fromkeys(Path(each).resolve() for each in folders):
        inventory = take_inventory(folder)
        if problem := inventory.describe_read_error():
            raise BackupInvalid(problem)
        histories += (each for each in inventory.histories if each.cluster_id == backup.info.cluster_id)
        current = inventory.list_current(backup.info.cluster_id)
        if any(each.id == backup.info.history for each in current):
            rivals = (each for each in current if (each.id, each.branch) != (backup.info.history, branch))
            survey.rival_revision = max([survey.rival_revision, *(each.revision for each in rivals)])
        survey.warnings += (f"{path} is not compared: {why}" for path, why in inventory.unreadable.items())
    survey.last_revision = max((each.revision for each in histories), default=0)
    keyless = (each.revision for each in histories if not each.has_keys and each.id != backup.info.history)
    survey.rival_revision = max([survey.rival_revision, *keyless])
    for start, parent in _list_forks(backup.history_start, histories):
        if not lacks_base(start):
            survey.covered.append(start.base_revision)
        if histories and start.cause in (HistoryCause.CONTINUED_ALONE, HistoryCause.LOSS_ACCEPTED):
            survey.losses.append(_describe_loss(start, parent))
    for history in histories:
        is_own = history.id == backup.info.history
        is_clone = history.branch != (branch if is_own else None)
        is_cut = any(each.is_cut for each in history.reaches)
        if (
            not (is_clone or is_cut)
            and find_covered(survey.covered, history.id, history.revision) >= history.revision
        ):
            survey.has_own_end |= is_own
        elif isinstance(end := _open_end(history, is_clone, open_end), End):
            survey.has_own_end |= is_own and not end.problem
            survey.ends.append(end)
        elif history.has_keys:
            survey.warnings.append(describe_uncompared(history, end))
    return survey


def find_covered(covered: Iterable[int], history: int, last_revision: int) -> int:
    """Returns the highest of the `covered` revisions that belongs to a history.

    If none does, it returns the revision before the history's first.
    """
    return max((each for each in covered if history <= each < last_revision + _SAME_HISTORY), default=history - 1)


def describe_uncompared(history: StoredHistory, problem: str) -> str:
    """Returns the warning for a history whose last state is unknown."""
    return (
        f"the end of history {history.id}, at {format_time(history.last_time)}, is not compared with the restored "
        f"state: {problem}. Its later key versions stay out. Repeat its revocations, denies and compromises that "
        "this report does not have"
    )


def _open_end(history: StoredHistory, is_clone: bool, open_end: Callable[[BinaryIO], OpenedBackup]) -> End | str:
    """Returns the problem if no backup opens. If the shares were replaced, an older backup still may."""
    problem = next((f"{each.path}: {why}" for each, why in history.damaged.items()), "")
    intact = (each for each in history.backups if each.info.recovery_set_id and each not in history.damaged)
    by_set = {each.info.recovery_set_id: each for each in sorted(intact, key=lambda each: each.info.revision)}
    for stored in (*(each.backup for each in history.reaches), *by_set.values()):
        try:
            with stored.path.open("rb") as file:
                return End(history, stored.path, open_end(file), is_clone, problem)
        except RecoveryFailed:
            problem = problem or f"it needs shares of recovery set {stored.info.recovery_set_id}"
        except BackupInvalid as error:
            problem = problem or f"{stored.path}: {error.message}"
        except OSError as error:
            raise BackupInvalid(f"{stored.path} cannot be read: {error.strerror}; try again") from None
    return problem or "the folder has no intact backup of it"


def _list_forks(
    start: History | None, histories: list[StoredHistory]
) -> Iterator[tuple[History, StoredHistory | None]]:
    """Yields how a history and its ancestors began, each with its parent if the folders have that."""
    while start is not None:
        base = start.base_revision
        fitting = (each for each in histories if each.id <= base < each.revision + _SAME_HISTORY)
        parent = max(fitting, key=lambda each: each.revision, default=None)
        yield start, parent
        start = parent.start if parent and parent.start and parent.start.id < start.id else None


def _describe_loss(start: History, parent: StoredHistory | None) -> str:
    advice = "`qkms backup recover` brings their key versions back"
    is_alone = start.cause is HistoryCause.CONTINUED_ALONE
    if lacks_base(start):
        return f"this history may have given up changes from before {format_time(start.start_time)}; {advice}"
    if parent is not None and parent.revision > start.base_revision:
        return (
            f"this history {'gave up' if is_alone else 'may have given up'} the changes of history {parent.id} "
            f"from {format_time(start.base_time)} to {format_time(parent.last_time)}; {advice}"
        )
    return (
        f"{'continue-alone' if is_alone else 'accept-loss'} gave up whatever the lost nodes changed after "
        f"{format_time(start.base_time)}, and this folder has no such change. If they had folders of their own, "
        "copy their files into this one, so that their revocations are found"
    )
