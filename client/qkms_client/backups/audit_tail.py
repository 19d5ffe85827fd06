"""Finds, in files of audit records, the mutations that continue a backup's chain.

A source is a file, an export, or a folder that nodes have written: their own audit folder, an archive, or the
copies beside scheduled backups. Such files overlap, may end in a torn line, and may belong to other chains. After
`continue-alone`, two branches continue one head; the one that ends later counts. A restore begins another chain.
What other histories have withdrawn is found by comparing states (`history_ends`), because these files expire.
"""

import gzip
import re
import zlib
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime
from itertools import takewhile
from pathlib import Path

from qkms.audit import AuditBroken, Head, append, fields_of, follow, head_of, number_of
from qkms.backups.parts import PartIndex, parse_part
from qkms.backups.places import place_audit_copy, read_last_line
from qkms.branches import Branch
from qkms.fs import lookup
from qkms.plurals import count_of, pluralise
from qkms_client.backups.history_ends import Survey, find_covered
from qkms_client.errors import ExportInvalid
from qkms_client.formats.audit_export import ANCHORS_FILE, CALLS, MUTATIONS, read_anchors
from qkms_client.types.frozen import frozen

MAX_LINE_BYTES = 64 * 1024
_DEFENCES = "revocation, deny and compromise"
_MAX_NAMED = 20
_VERSION_MARKS = ("compromise_version", "deactivate_version", "change_object")
WITHDRAWALS = (
    *("revoke_", "compromise_", "destroy_", "disable_", "deactivate_", "delete_", "discard_", "close_", "remove_"),
    *("update_", "change_", "configure_", "expose_", "create_policy", "create_role", "set_recovery", "erase_"),
)


@frozen
class AuditTail:
    """The audit records that follow a backup.

    Attributes:
        lines: The records after the backup's head.
        left_out: By history, the records in the nodes' copies that are not among `lines`.
    """

    lines: list[bytes]
    warnings: list[str]
    left_out: dict[int, set[bytes]] = field(default_factory=dict)


@dataclass
class _File:
    """One file of audit records.

    Attributes:
        ends: The heads that the file is known to reach.
        lines: Its lines from the backup's last record on.
        is_past: Whether the restored state has all its records, so that only the `last` one is read.
    """

    path: Path
    is_required: bool
    ends: Sequence[Head] = ()
    lines: list[bytes] = field(default_factory=list)
    last: bytes = b""
    is_past: bool = False


@dataclass(frozen=True)
class _Restored:
    """The state that the records continue. `covered` is that of `Survey`."""

    cluster_id: str
    history: int
    start: Head
    covered: Sequence[int]

    def read_history(self, path: Path) -> int | None:
        """Returns the history in the name of a node's copy; None for any other file."""
        named = re.match(f"{re.escape(self.cluster_id)}@([0-9]+)@", path.name)
        return int(named[1]) if named else None


def read_tail(
    sources: Sequence[Path],
    start: Head,
    until: datetime | None = None,
    merged: datetime | None = None,
    cluster_id: str = "",
    history: int = 0,
    *,
    survey: Survey | None = None,
    with_marks: bool = False,
    branch: Branch | None = None,
) -> AuditTail:
    """Returns the verified audit records that follow the head `start`.

    Args:
        until: The time to restore to. Damage after it only gives a warning. The later records of the cluster's
            other histories are then appended, because they too may have withdrawn access.
        merged: The time of `start`, if segments have led there. The log may then end before `start`.
        history: The history of `start`.
        survey: Says which records of the other histories that history has inherited.
        with_marks: Whether to add the compromises and revocations of versions from the remaining records.
        branch: The branch to restore. Copies that a clone has written in the same history are left out.

    Raises:
        ExportInvalid: A source cannot be read, or a record of the chain is missing or altered.
    """
    survey = survey or Survey()
    restored = _Restored(cluster_id, history, start, survey.covered)
    files = [file for source in sources for file in _list_files(source, restored)]
    if branch is not None:
        files = [file for file in files if not _is_of_clone(file.path, f"{cluster_id}@{history}@", branch)]
    copies: dict[int, list[_File]] = {}
    for file in files:
        if (named := restored.read_history(file.path)) is not None:
            copies.setdefault(named, []).append(file)
    chain, linked, warnings = _read_chain(files, start, until, merged)
    known = set(chain)
    left_out = {each: _read_uncovered(each, own, survey.covered) - known for each, own in copies.items()}
    others = _sort(line for lines in left_out.values() for line in lines)
    if not linked and merged is None and not (copies and (survey.has_own_end or with_marks)):
        advice = "give another log, or restore without one (--no-audit)"
        if copies:
            advice = "restore the backup folder itself, or give its shares too (--share-file)"
        if names := _name_withdrawals(others):
            advice += f". The backup alone would undo {names}"
        raise ExportInvalid(
            f"nothing in {', '.join(map(str, sources))} continues the backup's audit log, which ends with record "
            f"{start.length}; {advice}"
        )
    head = head_of(chain[-1]) if chain else start
    if with_marks:
        added = [line for line in others if _read_field(line, "method") in _VERSION_MARKS]
    else:
        added = [line for line in others if until is not None and _read_time(line) >= convert_to_ms(until)]
        if added:
            numbers = f"records {head.length + 1} to {head.length + len(added)}"
            warnings.append(f"{numbers} of this report are from another history or follow a gap")
    if added or with_marks:
        files = [file for file in files if not file.path.name.startswith(f"{cluster_id}@")]
        linked = known or linked
    warnings += _list_warnings(files, start, chain, linked, merged)
    left_out = {each: lines.difference(added) for each, lines in left_out.items()}
    return AuditTail([*chain, *_link_anew(head, added)], warnings, left_out)


def describe_left_out(tail: AuditTail, covered: Sequence[int]) -> Iterator[str]:
    """Yields a warning for each history with withdrawals that are neither replayed nor in a compared state.

    These were made in the last moments of a history, or belong to a history whose backups could not be opened.
    """
    for history, lines in sorted(tail.left_out.items()):
        floor = find_covered(covered, history, max(map(_read_revision, lines), default=0))
        if names := _name_withdrawals(_sort(line for line in lines if _read_revision(line) > floor)):
            yield (
                f"audit records of history {history} are not replayed; repeat those that are not in force, "
                f"unless an earlier restore has undone or skipped them on purpose: {names}"
            )


def _name_withdrawals(lines: list[bytes]) -> str:
    names = [
        f"{method} {_read_field(line, 'resource') or ''}".rstrip() + f" (record {number_of(line)})"
        for line in lines
        if (method := str(_read_field(line, "method"))).startswith(WITHDRAWALS)
    ]
    more = f", and {len(names) - _MAX_NAMED} more in the folder `audit`" if len(names) > _MAX_NAMED else ""
    return ", ".join(names[:_MAX_NAMED]) + more


def _read_uncovered(history: int, files: list[_File], covered: Sequence[int]) -> set[bytes]:
    floor = find_covered(covered, history, max(_read_revision(file.last) for file in files))
    newer = (file for file in files if not 0 < _read_revision(file.last) <= floor)
    return {line for file in newer for line in _read_lines(file.path) if _read_revision(line) > floor}


def _read_chain(
    files: list[_File], start: Head, until: datetime | None, merged: datetime | None
) -> tuple[list[bytes], set[bytes], list[str]]:
    """Reads the files, and returns the two results of `_follow_branches` and a list of warnings.

    Damage after `until` gives a warning. Any other damage raises ExportInvalid.
    """
    distinct: dict[bytes, bytes] = {}
    for file in files:
        for line in () if file.is_past else _read_lines(file.path):
            if file.lines or number_of(line) >= max(start.length, 1):
                file.lines.append(distinct.setdefault(line, line))
            file.last = line
    chain, linked = _follow_branches(start, list(distinct))
    try:
        for file in files:
            if merged is None or file.lines or any(end.length > start.length for end in file.ends):
                _check_file(file, start, chain, linked)
    except ExportInvalid:
        if until is None or not chain or _read_time(chain[-1]) + 1 < convert_to_ms(until):
            raise
        end = f"record {start.length + len(chain)}, at {_format_time(_read_time(chain[-1]))}"
        warning = f"{file.path} does not continue the audit log after {end}; repeat every later {_DEFENCES}"
        return chain, linked, [warning]
    return chain, linked, []


def _sort(lines: Iterable[bytes]) -> list[bytes]:
    """Returns the records of several chains by time, without the lines that are not records."""
    return sorted(filter(_read_head, lines), key=lambda line: (_read_time(line), number_of(line), line))


def _link_anew(head: Head, lines: list[bytes]) -> Iterator[bytes]:
    """Yields the records renumbered and hashed again, so that they continue the chain at `head`.

    A node accepts only one chain, and --skip-record needs a unique number for each record.
    """
    for line in lines:
        fields = {name: value for name, value in fields_of(line).items() if name not in ("n", "h")}
        linked, head = append(head, fields)
        yield linked


def convert_to_ms(time: datetime) -> int:
    """Returns a time as audit records have it."""
    return round(time.timestamp() * 1000)


def _list_files(source: Path, restored: _Restored) -> list[_File]:
    if not lookup.is_dir(source):
        return [_File(source, is_required=True)]
    if lookup.exists(source / ANCHORS_FILE):
        return [_File(source / f"{MUTATIONS}.jsonl", is_required=True, ends=read_anchors(source).ends)]
    found = (file for file in _list_tree(source, restored) if not file.path.name.startswith(f"{CALLS}-"))
    return sorted(found, key=lambda file: file.path)


def _list_tree(folder: Path, restored: _Restored) -> Iterator[_File]:
    yield from _list_plain_files(folder, restored)
    for name in lookup.scan_names(folder):
        if name.endswith(".jsonl.gz"):
            yield _File(folder / name, is_required=False)
    for subfolder in lookup.list_subfolders(folder):
        yield from _list_tree(subfolder, restored)


def _list_plain_files(folder: Path, restored: _Restored) -> list[_File]:
    """Returns the uncompressed files of a folder, except the parts within a file that `is_past`."""
    lasts: dict[Path, tuple[int, bytes]] = {}
    newest: dict[int, int] = {}
    files = []

    def read_end(path: Path) -> bool:
        history = restored.read_history(path)
        part = parse_part(path)
        with suppress(OSError):  # reading its records reports the error
            if history is not None and part and number_of(line := read_last_line(path)) == part.last:
                lasts[path] = history, line
                newest[history] = max(newest.get(history, 0), _read_revision(line))
        return path in lasts

    def add(path: Path) -> bool:
        files.append(file := _File(path, is_required=False))
        if path in lasts:
            history, file.last = lasts[path]
            is_covered = 0 < _read_revision(file.last) <= find_covered(restored.covered, history, newest[history])
            is_earlier = history != restored.history or number_of(file.last) < restored.start.length
            file.is_past = is_covered and is_earlier
        return file.is_past

    index = PartIndex(folder, "", ".jsonl")
    index.visit(read_end)
    index.visit(add)
    return files


def _is_of_clone(path: Path, prefix: str, branch: Branch) -> bool:
    with suppress(OSError):  # reading its records reports the error
        return path.name.startswith(prefix) and not branch.has(place_audit_copy(path))
    return False


def _read_lines(path: Path) -> Iterator[bytes]:
    """Yields the lines, without a torn last one."""
    try:
        with gzip.open(path) if path.suffix == ".gz" else path.open("rb") as file:
            while line := file.readline(MAX_LINE_BYTES):
                if line.strip() and line.endswith((b"\n", b'"}')):
                    yield line.rstrip(b"\r\n")
    except (OSError, EOFError, zlib.error) as error:
        if isinstance(error, FileNotFoundError) and parse_part(path):
            return  # a running node has joined it with others
        raise ExportInvalid(f"{path}: cannot be read: {getattr(error, 'strerror', None) or error}") from None


def _follow_branches(start: Head, lines: list[bytes]) -> tuple[list[bytes], set[bytes]]:
    """Follows every branch of the chain from `start`.

    Returns the lines of the branch whose last record is the latest, and the set of the lines of all branches. That
    set includes the record at `start` itself.
    """
    by_number: dict[int, list[bytes]] = {}
    for line in lines:
        by_number.setdefault(number_of(line), []).append(line)
    linked = {line for line in by_number.get(start.length, ()) if _read_head(line) == start}
    parents: dict[bytes, bytes] = {}
    frontier = [(start, b"")]
    leaves = []
    while frontier:
        head, parent = frontier.pop()
        children = [(after, line) for line in by_number.get(head.length + 1, ()) if (after := _link(head, line))]
        parents |= {line: parent for _, line in children}
        frontier += children
        if not children:
            leaves.append(parent)
    chain = []
    line = max(leaves, key=_read_time)
    while line:
        chain.append(line)
        line = parents[line]
    return chain[::-1], linked | parents.keys()


def _check_file(file: _File, start: Head, chain: list[bytes], linked: set[bytes]) -> None:
    """Raises ExportInvalid if the file shows that the chain goes on."""
    length = start.length + len(chain)
    end_ms = _read_time(chain[-1]) if chain else 0
    is_ours = any(line in linked for line in file.lines)
    rest = takewhile(lambda line: line not in linked, reversed(file.lines))
    beyond = [line for line in rest if not 0 < number_of(line) <= length]
    if file.is_required and not is_ours and not (linked and (beyond or not file.lines)):
        why = "does not continue the backup's audit log" if file.lines else "has no record as new as the backup"
        raise ExportInvalid(
            f"{file.path} {why}, which ends with record {start.length}: it is older, is of another cluster, or "
            "lacks records; nothing has changed"
        )
    is_cut = any(end.length > length for end in file.ends)
    if is_cut or (beyond and (is_ours or file.is_required)):
        intact = f"up to {_format_time(end_ms + 1)}; --audit-until that time restores without the rest"
        raise ExportInvalid(
            f"{file.path}: record {length + 1} is missing or altered. The log is intact "
            f"{intact if chain else 'only up to the backup'}. Nothing has changed"
        )


def _list_warnings(
    files: list[_File], start: Head, chain: list[bytes], linked: set[bytes], merged: datetime | None
) -> Iterator[str]:
    """Names the records that are left out, although they may have withdrawn something."""
    if forked := [line for line in linked.difference(chain) if number_of(line) > start.length]:
        yield (
            f"the audit log forks after record {min(map(number_of, forked)) - 1}, as after continue-alone; "
            f"{count_of(len(forked), 'record')} of the other branch "
            f"{pluralise(len(forked), 'is', 'are')} not replayed"
        )
    end_ms = max(map(_read_time, chain[-1:] or linked), default=round(merged.timestamp() * 1000) if merged else 0)
    if later := [file for file in files if _read_time(file.last) > end_ms and file.last not in linked]:
        last = max(later, key=lambda file: _read_time(file.last))
        yield (
            f"{last.path} has later records, up to {_format_time(_read_time(last.last))}, that are not replayed: "
            "they follow another restore or a gap, or are of another cluster"
        )


def _link(head: Head, line: bytes) -> Head | None:
    try:
        return follow(head, line)
    except AuditBroken:
        return None


def _read_head(line: bytes) -> Head | None:
    try:
        return head_of(line)
    except AuditBroken:
        return None


def _read_time(line: bytes) -> int:
    """Returns the time of a record in milliseconds; 0 if it cannot be read."""
    time_ms = _read_field(line, "time_ms")
    return time_ms if isinstance(time_ms, int) and 0 <= time_ms <= 2**45 else 0


def _read_revision(line: bytes) -> int:
    revision = _read_field(line, "revision")
    return revision if isinstance(revision, int) else 0


def _read_field(line: bytes, name: str) -> object:
    try:
        return fields_of(line).get(name)
    except ValueError:
        return None


def _format_time(time_ms: int) -> str:
    return datetime.fromtimestamp(time_ms / 1000, UTC).isoformat(timespec="milliseconds")
