"""Finds, in files of audit records, the mutations that continue a backup's chain.

A source is a file, an export, or a folder that nodes have written: their own audit folder, an archive, or the
copies beside scheduled backups. Such files overlap, may end in a torn line, and may belong to other chains. After
`continue-alone`, two branches continue one head; the one that ends later counts. A restore begins another chain.
"""

import gzip
import math
import re
import zlib
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime
from itertools import takewhile
from pathlib import Path

from qkms.audit import AuditBroken, Head, append, fields_of, follow, head_of, number_of
from qkms.branches import Branch
from qkms.fs import lookup
from qkms.fs.parts import parse_part
from qkms.fs.places import place_audit_copy
from qkms_client.errors import ExportInvalid
from qkms_client.formats.audit_export import ANCHORS_FILE, CALLS, MUTATIONS, read_anchors
from qkms_client.formats.audit_gaps import Gap, describe_gaps, find_gaps, read_revision, read_time
from qkms_client.formats.given_up import (
    advise_repeating,
    describe_given_up,
    find_given_up,
    is_version_mark,
    read_starts,
)
from qkms_client.types.frozen import frozen
from qkms_client.types.history import History

MAX_LINE_BYTES = 64 * 1024
_DEFENCES = "revocation, deny and compromise"


@frozen
class AuditTail:
    """The lines after the backup's head."""

    lines: list[bytes]
    warnings: list[str]


@dataclass
class _File:
    """`lines`: from the backup's last record on. `ends`: the heads that the file is known to reach."""

    path: Path
    is_required: bool
    ends: Sequence[Head] = ()
    lines: list[bytes] = field(default_factory=list)
    last: bytes = b""


def read_tail(
    sources: Sequence[Path],
    start: Head,
    until: datetime | None = None,
    merged: datetime | None = None,
    cluster_id: str = "",
    history: int = 0,
    *,
    begun: History | None = None,
    with_marks: bool = False,
    branch: Branch | None = None,
) -> AuditTail:
    """Returns the verified records after `start`. Damage after `until` only gives a warning.

    `merged`: the time of `start`, if segments have led there. The log may then end before it. With `until`, the
    later records of the cluster's other histories follow, because they may hold a defence too.
    `history`: that of `start`; `begun`: how it began, if its backup tells. A warning names what it gave up then.
    `with_marks`: adds the compromises and revocations of versions that it gave up, and those of later histories.
    With a `branch`, it leaves out the copies that a clone has written in the same history.
    Raises ExportInvalid if a source cannot be read, or a record of the chain is missing or altered.
    """
    files = [file for source in sources for file in _list_files(source)]
    if branch is not None:
        files = [file for file in files if not _is_of_clone(file.path, f"{cluster_id}@{history}@", branch)]
    copies: dict[int, list[Path]] = {}
    for file in files:
        if named := re.match(f"{re.escape(cluster_id)}@([0-9]+)@", file.path.name):
            copies.setdefault(int(named[1]), []).append(file.path)
    later = {path for each, paths in copies.items() if with_marks and each > history for path in paths}
    tail = _read_chain(files, sources, start, until, merged, cluster_id, later)
    starts = [*read_starts(copies, cluster_id), *([begun] if begun else [])]
    given_up, gaps, undated = find_given_up(copies, history, starts, _read_lines)
    earlier = [line for line in given_up if until is None or read_time(line) < convert_to_ms(until)]
    lines = tail.lines
    if with_marks:  # its own records too: the chain may have followed a later history's branch
        own = (line for path in copies.get(history, ()) for line in _read_lines(path))
        others = (line for path in later for line in _read_lines(path))
        unseen = filter(lambda line: number_of(line) > start.length, own)
        marks = {line for part in (given_up, unseen, others) for line in part if is_version_mark(line)}
        lines = [*lines, *_link_anew(head_of(lines[-1]) if lines else start, _sort(marks.difference(lines)))]
    warnings = [*tail.warnings, *describe_given_up(earlier, gaps, undated)]
    if not with_marks:
        warnings += _describe_left_out(copies, history, start, until, set(lines))
    return AuditTail(lines, warnings)


def _describe_left_out(
    copies: dict[int, list[Path]], history: int, start: Head, until: datetime | None, chain: set[bytes]
) -> Iterator[str]:
    """Names the withdrawals after `start` that are on another branch or behind a gap, and the gaps.

    A later history that the chain does not enter counts only from `until` on: it may be a rehearsal.
    """
    until_ms = math.inf if until is None else convert_to_ms(until)
    missed, gaps = set[bytes](), list[Gap]()
    for each in sorted(each for each in copies if each >= history):
        first = start.length + 1 if each == history else 0
        lines = {line for path in copies[each] for line in _read_lines(path) if number_of(line) >= first - 1}
        own = {line for line in lines if number_of(line) >= first and read_revision(line) >= each}
        is_entered = each == history or not own.isdisjoint(chain)
        if is_entered:
            missed.update(line for line in own - chain if read_time(line) < until_ms)
        gaps += (
            gap
            for gap in find_gaps(each, lines, each - 1)
            if gap.after not in chain and number_of(gap.after) > first
            if is_entered or read_time(gap.after) >= until_ms
        )
    if advice := advise_repeating(_sort(missed)):
        yield f"{len(missed)} audit records were given up or follow a gap, and are not replayed{advice}"
    for lacking in describe_gaps(gaps):
        yield f"{lacking}; repeat every {_DEFENCES} of that time that the report does not list"


def _read_chain(
    files: list[_File],
    sources: Sequence[Path],
    start: Head,
    until: datetime | None,
    merged: datetime | None,
    cluster_id: str,
    read_elsewhere: set[Path],
) -> AuditTail:
    distinct: dict[bytes, bytes] = {}
    for file in files:
        for line in _read_lines(file.path):
            if file.lines or number_of(line) >= max(start.length, 1):
                file.lines.append(distinct.setdefault(line, line))
            file.last = line
    chain, linked = _follow_branches(start, list(distinct))
    try:
        for file in files:
            if merged is None or file.lines or any(end.length > start.length for end in file.ends):
                _check_file(file, start, chain, linked)
    except ExportInvalid:
        if until is None or not chain or read_time(chain[-1]) + 1 < convert_to_ms(until):
            raise
        end = f"record {start.length + len(chain)}, at {_format_time(read_time(chain[-1]))}"
        warning = f"{file.path} does not continue the audit log after {end}; repeat every later {_DEFENCES}"
        return AuditTail(chain, [warning])
    if not linked and merged is None:
        raise ExportInvalid(
            f"nothing in {', '.join(map(str, sources))} continues the backup's audit log, which ends with record "
            f"{start.length}; give another log, or restore without one (--no-audit)"
        )
    copies = [file for file in files if until is not None and file.path.name.startswith(f"{cluster_id}@")]
    if until is None or not (others := _list_other_records(copies, until, set(chain))):
        rest = [file for file in files if file.path not in read_elsewhere]
        return AuditTail(chain, list(_list_warnings(rest, start, chain, linked, merged)))
    head = head_of(chain[-1]) if chain else start
    numbers = f"records {head.length + 1} to {head.length + len(others)}"
    note = f"{numbers} of this report are from another history or follow a gap"
    rest = [file for file in files if file not in copies]
    return AuditTail(
        [*chain, *_link_anew(head, others)], [note, *_list_warnings(rest, start, chain, set(chain), merged)]
    )


def _list_other_records(files: list[_File], until: datetime, known: set[bytes]) -> list[bytes]:
    lines = {line for file in files for line in _read_lines(file.path) if line not in known}
    return _sort(line for line in lines if read_time(line) >= convert_to_ms(until))


def _sort(lines: Iterable[bytes]) -> list[bytes]:
    """Returns the records of several chains by time, without the lines that are not records."""
    return sorted(filter(_read_head, lines), key=lambda line: (read_time(line), number_of(line), line))


def _link_anew(head: Head, lines: list[bytes]) -> Iterator[bytes]:
    """A node takes only one chain, and --skip-record needs one number for each record."""
    for line in lines:
        fields = {name: value for name, value in fields_of(line).items() if name not in ("n", "h")}
        linked, head = append(head, fields)
        yield linked


def cut_tail(tail: AuditTail, until: datetime) -> AuditTail:
    """Drops the records from `until` on, for a node that would replay them all."""
    lines = list(takewhile(lambda line: read_time(line) < convert_to_ms(until), tail.lines))
    warning = (
        f"this node's release cannot keep any of the {len(tail.lines) - len(lines)} later audit records: repeat "
        f"every later {_DEFENCES} before services connect, or restore into a cluster of 0.4.0"
    )
    return AuditTail(lines, [*tail.warnings, warning] if lines != tail.lines else tail.warnings)


def convert_to_ms(time: datetime) -> int:
    """Returns a time as audit records have it."""
    return round(time.timestamp() * 1000)


def _list_files(source: Path) -> list[_File]:
    if not lookup.is_dir(source):
        return [_File(source, is_required=True)]
    if lookup.exists(source / ANCHORS_FILE):
        return [_File(source / f"{MUTATIONS}.jsonl", is_required=True, ends=read_anchors(source).ends)]
    found = (path for suffix in ("jsonl", "jsonl.gz") for path in lookup.list_tree(source, f"*.{suffix}"))
    return [_File(path, is_required=False) for path in sorted(found) if not path.name.startswith(f"{CALLS}-")]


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
    """Returns the branch that ends last, and the lines of all branches, with that of `start`."""
    by_number: dict[int, list[bytes]] = {}
    for line in lines:
        by_number.setdefault(number_of(line), []).append(line)
    linked = {line for line in by_number.get(start.length, ()) if _read_head(line) == start}
    parents: dict[bytes, bytes] = {}
    frontier, leaves = [(start, b"")], []
    while frontier:
        head, parent = frontier.pop()
        children = [(after, line) for line in by_number.get(head.length + 1, ()) if (after := _link(head, line))]
        parents |= {line: parent for _, line in children}
        frontier += children
        if not children:
            leaves.append(parent)
    chain, line = [], max(leaves, key=read_time)
    while line:
        chain.append(line)
        line = parents[line]
    return chain[::-1], linked | parents.keys()


def _check_file(file: _File, start: Head, chain: list[bytes], linked: set[bytes]) -> None:
    """Raises ExportInvalid if the file shows that the chain goes on."""
    length, end_ms = start.length + len(chain), read_time(chain[-1]) if chain else 0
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
        end = _format_time(max(map(read_time, forked)))
        yield (
            f"the audit log forks after record {min(map(number_of, forked)) - 1}, as after continue-alone; "
            f"{len(forked)} records of the branch that ends earlier, at {end}, are not replayed"
        )
    end_ms = max(map(read_time, chain[-1:] or linked), default=round(merged.timestamp() * 1000) if merged else 0)
    if later := [file for file in files if read_time(file.last) > end_ms and file.last not in linked]:
        last = max(later, key=lambda file: read_time(file.last))
        yield (
            f"{last.path} has later records, up to {_format_time(read_time(last.last))}, that are not replayed: "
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


def _format_time(time_ms: int) -> str:
    return datetime.fromtimestamp(time_ms / 1000, UTC).isoformat(timespec="milliseconds")
