"""Finds the audit records that `continue-alone` or `accept-loss` gave up, in the copies beside scheduled backups.

The survivor continues the chain of records from where it stood. The lost nodes may have gone further, and their
copies then have a branch that no later backup knows: whatever it revoked works again.

A backup's header names the revision at which its history forked. The records cannot be relied on for that,
because each history's retention deletes its old ones, those around the fork included.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from qkms.audit import fields_of, number_of
from qkms_client.errors import BackupInvalid
from qkms_client.formats.backup_file import read_history_start, read_info
from qkms_client.types.enums import HistoryCause
from qkms_client.types.history import History

_Copies = Mapping[int, Sequence[Path]]
_ReadLines = Callable[[Path], Iterator[bytes]]

MAX_NAMED = 20
_WITHDRAWALS = (
    *("revoke_", "compromise_", "destroy_", "disable_", "deactivate_", "delete_", "discard_", "close_", "remove_"),
    *("update_", "change_", "configure_", "expose_", "create_policy", "create_role", "set_recovery"),
)


def read_starts(copies: _Copies, cluster_id: str) -> Iterator[History]:
    """Yields how the histories began that have a backup beside the folder of the copies."""
    for folder in sorted({path.parent.resolve().parent for paths in copies.values() for path in paths}):
        for path in sorted(folder.glob("*.backup")):
            with suppress(OSError, BackupInvalid), path.open("rb") as file:
                if read_info(file).cluster_id == cluster_id and (start := read_history_start(file)):
                    yield start


def find_given_up(copies: _Copies, history: int, starts: Iterable[History], read_lines: _ReadLines) -> list[bytes]:
    """Returns the records that `history` and its ancestors gave up, back to the last restore.

    `copies`: files, by history. `starts`: those that are known; of two with one id, the later one counts.
    """
    known, found = {start.id: start for start in starts}, set[bytes]()
    while (start := known.pop(history, None)) and start.cause is not HistoryCause.BACKUP_RESTORED:
        base = start.base_revision
        history = max((each for each in (*copies, *known) if each <= base), default=0)
        lines = (line for path in copies.get(history, ()) for line in read_lines(path))
        found.update(line for line in lines if _read_revision(line) > base)
    if start is None:
        found.update(_compare_copies(copies, history, read_lines))
    return sorted(found, key=lambda line: (_read_revision(line), number_of(line), line))


def _compare_copies(copies: _Copies, history: int, read_lines: _ReadLines) -> Iterator[bytes]:
    """Finds the fork by the last record that two histories share, since backups before 0.5.0 do not name it."""
    earlier = [paths for each, paths in copies.items() if each < history]
    own = {hash(line): number_of(line) for path in copies.get(history, ()) if earlier for line in read_lines(path)}
    numbers = set(own.values())
    for paths in earlier if own else ():
        fork = max((own.get(hash(line), 0) for path in paths for line in read_lines(path)), default=0)
        if fork and fork + 1 in numbers:
            yield from (line for path in paths for line in read_lines(path) if number_of(line) > fork)


def _read_revision(line: bytes) -> int:
    with suppress(ValueError):
        if isinstance(revision := fields_of(line).get("revision"), int):
            return revision
    return 0


def is_version_mark(line: bytes) -> bool:
    """Whether the record may have compromised or revoked a key version."""
    with suppress(ValueError):
        return fields_of(line).get("method") in ("compromise_version", "deactivate_version", "change_object")
    return False


def describe_given_up(lines: Sequence[bytes]) -> Iterator[str]:
    """Yields a warning that names the records that may have withdrawn something, if there are any."""
    names = []
    for line in lines:
        with suppress(ValueError):
            fields = fields_of(line)
            if str(fields.get("method")).startswith(_WITHDRAWALS):
                what = f"{fields['method']} {fields.get('resource', '')}".rstrip()
                names.append(f"{what} (record {number_of(line)})")
    if names:
        more = f", and {len(names) - MAX_NAMED} more in the folder `audit`" if len(names) > MAX_NAMED else ""
        yield (
            f"continue-alone or accept-loss gave up {len(lines)} audit records, which are not replayed; repeat "
            f"these, unless you have: {', '.join(names[:MAX_NAMED])}{more}"
        )
