"""Finds the audit records that `continue-alone` or `accept-loss` gave up, in the copies beside scheduled backups.

The survivor continues the chain of records from where it stood. The lost nodes may have gone further, and their
copies then have a branch that no later backup knows: whatever it revoked works again.

A backup's header names the revision at which its history forked. The records cannot be relied on for that,
because each history's retention deletes its old ones, those around the fork included.
"""

import math
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from qkms.audit import fields_of, number_of
from qkms.fs import lookup
from qkms_client.errors import BackupInvalid
from qkms_client.formats.audit_gaps import Gap, describe_gaps, find_gaps, read_revision, read_time
from qkms_client.formats.backup_file import read_history_start, read_info
from qkms_client.formats.segments import format_time
from qkms_client.types.enums import HistoryCause
from qkms_client.types.history import History, lacks_base

_Copies = Mapping[int, Sequence[Path]]
_ReadLines = Callable[[Path], Iterator[bytes]]

MAX_NAMED = 20
_SAME_LOSS_US = 60_000_000
"""Each node that has accepted a loss starts a history. Those that start together are this close at most."""
_WITHDRAWALS = (
    *("revoke_", "compromise_", "destroy_", "disable_", "deactivate_", "delete_", "discard_", "close_", "remove_"),
    *("update_", "change_", "configure_", "expose_", "create_policy", "create_role", "set_recovery"),
)


class GivenUp(NamedTuple):
    """The records that the copies have, the gaps that may hide more, and the losses of unknown extent."""

    lines: list[bytes]
    gaps: list[Gap]
    undated: list[History]


def read_starts(copies: _Copies, cluster_id: str) -> Iterator[History]:
    """Yields how the histories began that have a backup beside the folder of the copies."""
    for folder in sorted({path.parent.resolve().parent for paths in copies.values() for path in paths}):
        for path in lookup.list_folder(folder, "*.backup"):
            with suppress(OSError, BackupInvalid), path.open("rb") as file:
                if read_info(file).cluster_id == cluster_id and (start := read_history_start(file)):
                    yield start


def find_given_up(copies: _Copies, history: int, starts: Iterable[History], read_lines: _ReadLines) -> GivenUp:
    """Returns what `history` and its ancestors gave up. What a restore left out, its own report has named.

    `copies`: files, by history. `starts`: those that are known; of two with one id, the later one counts.
    """
    known, found = {start.id: start for start in starts}, set[bytes]()
    gaps, undated = list[Gap](), list[History]()

    def read(*histories: int) -> set[bytes]:
        return {line for each in histories for path in copies.get(each, ()) for line in read_lines(path)}

    while start := known.pop(history, None):
        base, passed = start.base_revision, [history]
        *earlier, history = sorted({0, *(each for each in (*copies, *known) if each <= base)})
        if lacks_base(start):
            while earlier and start.id - history < _SAME_LOSS_US:
                passed.append(history)
                known.pop(history, None)
                history = earlier.pop()
            found.update(_find_earlier_branch(read(history, *passed)))
            undated.append(start)
        if start.cause is not HistoryCause.BACKUP_RESTORED:
            lines = read(history)
            found.update(line for line in lines if read_revision(line) > base)
            gaps += find_gaps(history, lines, base)
    found.update(_compare_copies(copies, history, read_lines))
    return GivenUp(sorted(found, key=lambda line: (read_revision(line), number_of(line), line)), gaps, undated)


def _find_earlier_branch(lines: Iterable[bytes]) -> Iterator[bytes]:
    """Yields the records whose numbers were given again later, which a loss allows."""
    lowest = math.inf
    for line in sorted(filter(read_revision, lines), key=lambda x: (read_time(x), number_of(x)), reverse=True):
        if number_of(line) >= lowest:
            yield line
        lowest = min(lowest, number_of(line))


def _compare_copies(copies: _Copies, history: int, read_lines: _ReadLines) -> Iterator[bytes]:
    """Finds the fork by the last record that two histories share, since backups before 0.5.0 do not name it."""
    earlier = [paths for each, paths in copies.items() if each < history]
    own = {hash(line): number_of(line) for path in copies.get(history, ()) if earlier for line in read_lines(path)}
    numbers = set(own.values())
    for paths in earlier if own else ():
        fork = max((own.get(hash(line), 0) for path in paths for line in read_lines(path)), default=0)
        if fork and fork + 1 in numbers:
            yield from (line for path in paths for line in read_lines(path) if number_of(line) > fork)


def is_version_mark(line: bytes) -> bool:
    """Whether the record may have compromised or revoked a key version."""
    with suppress(ValueError):
        return fields_of(line).get("method") in ("compromise_version", "deactivate_version", "change_object")
    return False


def describe_given_up(
    lines: Sequence[bytes], gaps: Sequence[Gap] = (), undated: Sequence[History] = ()
) -> Iterator[str]:
    """Yields a warning that names the records that may have withdrawn something, and others for unknown ones."""
    if advice := advise_repeating(lines):
        yield f"continue-alone or accept-loss gave up {len(lines)} audit records, which are not replayed{advice}"
    for lacking in describe_gaps(gaps):
        yield (
            f"{lacking}, and continue-alone or accept-loss gave up changes of that time; repeat its revocations, "
            "denies and compromises, which the audit log of a lost node or its archive has"
        )
    for start in undated:
        yield (
            f"it is unknown which changes accept-loss gave up at {format_time(start.start_time)}; "
            "repeat the revocations, denies and compromises since the surviving node last followed the leader"
        )


def advise_repeating(lines: Sequence[bytes]) -> str:
    """Returns a clause that names the records that may have withdrawn something; empty if there are none."""
    names = []
    for line in lines:
        with suppress(ValueError):
            fields = fields_of(line)
            if str(fields.get("method")).startswith(_WITHDRAWALS):
                what = f"{fields['method']} {fields.get('resource', '')}".rstrip()
                names.append(f"{what} (record {number_of(line)})")
    more = f", and {len(names) - MAX_NAMED} more in the folder `audit`" if len(names) > MAX_NAMED else ""
    return f"; repeat these, unless you have: {', '.join(names[:MAX_NAMED])}{more}" if names else ""
