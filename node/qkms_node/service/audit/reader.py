"""Reads pages of a node's audit chains, and reports the damage of each record.

Records are numbered by their position in the files, so a record with a false number misleads nobody. A record that
does not follow its predecessor, or has no valid content, is returned whatever the filter: it may have matched
before it was damaged. Call these functions in a thread, never on the event loop.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated

import msgspec

from qkms.audit import MAX_NUMBER, MUTATIONS_GENESIS, AuditBroken, Head, follow, head_of
from qkms_node.audit.segments import Line, lines_after
from qkms_node.audit.spool import STEM as MUTATIONS
from qkms_node.ledger.access.patterns import matches
from qkms_qkd.unreadable import UNREADABLE

CALLS = "calls"
SCANNED = 20_000
"""Maximum number of records read for one page, so that a call with a rarely matching filter ends in time."""
PAGE_BYTES = 1024 * 1024
"""Maximum size of the lines in one page, or of one line: the answer holds them twice and must fit into 4 MiB."""
LAST_MS = 253_402_300_799_999
"""End of the year 9999, in milliseconds: the latest time that protobuf can represent."""

_FILTERED = ("principal", "method", "resource", "code")


class Fields(msgspec.Struct, frozen=True):
    """Content of a record; times in milliseconds. Unknown fields are ignored."""

    n: Annotated[int, msgspec.Meta(ge=1, le=MAX_NUMBER)]
    time_ms: Annotated[int, msgspec.Meta(ge=0, le=LAST_MS)] = 0
    principal: str = ""
    method: str = ""
    resource: str = ""
    code: str = ""
    request_id: str = ""
    revision: Annotated[int, msgspec.Meta(ge=0, le=MAX_NUMBER)] = 0
    decisions: tuple[tuple[str, str, bool, str], ...] = ()
    context_keys: tuple[str, ...] = ()
    count: Annotated[int, msgspec.Meta(ge=0, le=MAX_NUMBER)] = 0
    encrypted: Annotated[int, msgspec.Meta(ge=0, le=MAX_NUMBER)] = 0
    decrypted: Annotated[int, msgspec.Meta(ge=0, le=MAX_NUMBER)] = 0
    listener: str = ""
    credential: str = ""
    tls_group: str = ""
    subject: str = ""
    metadata: dict[str, str] = {}
    node: str = ""
    address: str = ""


_decoder = msgspec.json.Decoder(Fields)


@dataclass(frozen=True)
class Filter:
    """Selects records: patterns (empty: any), times in milliseconds (0: open)."""

    principal: str = ""
    method: str = ""
    resource: str = ""
    code: str = ""
    request_id: str = ""
    start_ms: int = 0
    end_ms: int = 0
    metadata: str = ""

    def admits(self, fields: Fields) -> bool:
        """Whether a record matches."""
        if fields.time_ms < self.start_ms or (self.end_ms and fields.time_ms >= self.end_ms):
            return False
        pairs = (f"{name}={value}" for name, value in fields.metadata.items())
        if self.metadata and not any(matches(self.metadata, pair) for pair in pairs):
            return False
        # An id of AWS may be any text; `request_id` has only well-formed ones.
        if self.request_id and not matches(
            self.request_id, fields.metadata.get("kmsRequestId", fields.request_id)
        ):
            return False
        asked = ((getattr(self, name), getattr(fields, name)) for name in _FILTERED)
        return all(not pattern or matches(pattern, value) for pattern, value in asked)


@dataclass(frozen=True)
class Record:
    """A line, its content (None: invalid), and a description of its damage (empty: none)."""

    line: bytes
    fields: Fields | None
    damage: str


@dataclass(frozen=True)
class Page:
    """Records in order. `after`: where the next page starts; 0: this is the last page."""

    records: list[Record]
    after: int


@dataclass(frozen=True)
class Window:
    """The mutations still in the ledger: the head before them, their lines, and the head after them."""

    base: Head
    lines: list[bytes]
    end: Head


def call_page(folder: Path, start: Head, end: Head, after: int, wanted: Filter, limit: int) -> Page:
    """Returns up to `limit` of this node's calls after record `after`; the chain goes from `start` to `end`."""
    before = start if after <= start.length else None
    skipped = max(after - 1, start.length)
    return _page(
        _mark_missing_end(call_lines(folder, skipped, end), skipped, end), before, after, wanted, limit, gaps=False
    )


def _mark_missing_end(lines: Iterator[Line], number: int, end: Head) -> Iterator[Line]:
    """No later record reveals that the last ones are missing, so an empty line stands for them."""
    for line in lines:
        number = line.number
        yield line
    if number < end.length:
        yield Line(end.length, b"", None, 0)


def mutation_page(folder: Path, window: Window, after: int, wanted: Filter, limit: int) -> Page:
    """Returns up to `limit` mutations after record `after`: from the files, then from the ledger's window."""
    before = None if after else Head(0, MUTATIONS_GENESIS)
    return _page(mutation_lines(folder, max(after - 1, 0), window), before, after, wanted, limit, gaps=True)


def call_lines(folder: Path, after: int, end: Head) -> Iterator[Line]:
    """Yields this node's calls after record `after`, up to `end`: later ones are not synced and may be undone."""
    for line in lines_after(folder, CALLS, after):
        if line.number > end.length:
            return
        yield line


def mutation_lines(folder: Path, after: int, window: Window) -> Iterator[Line]:
    """Yields mutations after record `after`: from the files, then from the ledger's window."""
    yield from spooled_lines(folder, after, window.base.length)
    first = window.base.length + 1
    for place in range(max(1, after - window.base.length + 1), len(window.lines) + 1):
        yield Line(first + place - 1, window.lines[place - 1], None, place)


def spooled_lines(folder: Path, after: int, last: int) -> Iterator[Line]:
    """Yields mutations from the files, after `after` and up to `last`."""
    for line in lines_after(folder, MUTATIONS, after):
        if line.number > last:
            return
        yield line


def check_line(before: Head | None, line: Line, *, gaps: bool) -> Head:
    """Returns the head after `line`, which must follow `before` (None: unknown). Raises AuditBroken with the
    position.

    With `gaps`, the first line of a file may have a later number: a node that received a snapshot skips records.
    """
    try:
        if before is None or (gaps and line.place == 1 and line.number > before.length + 1):
            head = head_of(line.text)
        else:
            head = follow(before, line.text)
        if head.length != line.number:
            raise AuditBroken(line.number, f"claims to be record {head.length}")
    except AuditBroken as broken:
        raise AuditBroken(line.number, f"{broken.problem} ({line.where})") from None
    return head


def _page(
    lines: Iterator[Line], before: Head | None, after: int, wanted: Filter, limit: int, *, gaps: bool
) -> Page:
    """Returns a page of `lines`. They start before record `after` + 1, so that its predecessor is known."""
    found: list[Record] = []
    size = scanned = 0
    for line in lines:
        record = _record(before, line, gaps=gaps)
        before = _read_claimed_head(line)
        if line.number <= after:
            continue
        scanned += 1
        if record.damage or (record.fields and wanted.admits(record.fields)):
            if found and size + len(line.text) > PAGE_BYTES:
                return Page(found, line.number - 1)
            found.append(record)
            size += len(line.text)
        if len(found) == limit or scanned == SCANNED:
            return Page(found, line.number)
    return Page(found, 0)


def _record(before: Head | None, line: Line, *, gaps: bool) -> Record:
    if line.path is None and not line.text:
        return Record(b"", None, f"the last records, up to {line.number}, are missing from the files")
    damage = ""
    try:
        check_line(before, line, gaps=gaps)
    except AuditBroken as broken:
        damage = f"record {broken.number} {broken.problem}"
    try:
        fields = _decoder.decode(line.text)
    except UNREADABLE:
        # Leave out the error: it may be long, and the caller has the line.
        problem = f"record {line.number} has no valid content ({line.where})"
        return Record(line.text, None, damage or problem)
    return Record(line.text, fields, damage)


def _read_claimed_head(line: Line) -> Head | None:
    """The head that a line claims, if its number is right."""
    try:
        head = head_of(line.text)
    except AuditBroken:
        return None
    return head if head.length == line.number else None
