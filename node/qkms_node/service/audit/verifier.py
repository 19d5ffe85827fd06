"""Verifies the audit files of a node.

Reports the first wrong record with its file and line. Unreadable files count as a broken chain. Call these
functions in a thread, never on the event loop.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import islice
from pathlib import Path

from qkms.audit import (
    CANNOT_BE_READ,
    MAX_NUMBER,
    MUTATIONS_GENESIS,
    AuditBroken,
    AuditPublicKey,
    Head,
    SignedHead,
    check_chain,
    signed_by,
)
from qkms_node.audit.segments import Line, lines_after
from qkms_node.audit.spool import STEM as MUTATIONS
from qkms_node.service.audit.reader import CALLS, Window, call_lines, check_line, spooled_lines

GENESIS = Head(0, MUTATIONS_GENESIS)


@dataclass(frozen=True)
class Verdict:
    """The result of verifying one chain, or the part of it that begins with record `first`.

    Attributes:
        broken: The number of the first wrong record; 0 if all are intact.
        rest: The head from which the verification continues; None if it is done.
        other_anchors: The number of the node's anchors that seem to be of an earlier chain, and were left out.
    """

    chain: str
    records: int
    anchors: int
    broken: int = 0
    problem: str = ""
    first: int = field(default=0, compare=False)
    rest: Head | None = None
    other_anchors: int = 0


def verify_mutations(folder: Path, window: Window, start: Head = GENESIS, limit: int = MAX_NUMBER) -> Verdict:
    """Verifies the files after `start`, and then the ledger's window, against the ledger's own head.

    Stops after `limit` records of the files.
    """
    count = 0
    head = start
    first = 0
    try:
        for line in spooled_lines(folder, start.length, window.base.length):
            if count == limit:
                return Verdict(MUTATIONS, count, 0, first=first, rest=head)
            first = first or line.number
            head = check_line(head, line, gaps=True)
            count += 1
        if head.length == window.base.length and head != window.base:
            raise AuditBroken(head.length, "differs from the record that the ledger continues from")
        for line in lines_after(folder, MUTATIONS, window.base.length):
            if line.number > window.end.length:
                break
            if line.text != window.lines[line.number - window.base.length - 1]:
                raise AuditBroken(line.number, f"differs from the ledger ({line.where})")
        if check_chain(window.base, window.lines) != window.end:
            raise AuditBroken(window.end.length, "differs from the last record of the ledger")
    except AuditBroken as broken:
        return Verdict(MUTATIONS, count, 0, max(broken.number, 1), broken.problem, first)
    except OSError as error:
        return Verdict(MUTATIONS, count, 0, head.length + 1, describe_read_error(error), first)
    return Verdict(MUTATIONS, count + len(window.lines), 0, first=first or window.base.length + 1)


def verify_calls(
    folder: Path,
    cluster_id: str,
    start: Head,
    end: Head,
    keys: Mapping[str, AuditPublicKey],
    anchors: Sequence[SignedHead],
    limit: int = MAX_NUMBER,
) -> Verdict:
    """Verifies this node's calls from `start` to `end` against the anchors in the ledger; at most `limit`."""
    count = 0
    stop = min(end.length, start.length + limit)
    last: Line | None = None

    def counted() -> Iterator[bytes]:
        nonlocal count, last
        for last in islice(call_lines(folder, start.length, end), limit):
            yield last.text
            count += 1

    def judge(broken: int = 0, problem: str = "", rest: Head | None = None) -> Verdict:
        return Verdict(CALLS, count, len(anchors), broken, problem, start.length + 1, rest)

    try:
        for anchor in anchors:
            if anchor.key_id not in keys or not signed_by(keys[anchor.key_id], cluster_id, anchor):
                raise AuditBroken(anchor.head.length, "has an anchor whose signatures do not verify")
        reached = [anchor for anchor in anchors if anchor.head.length <= stop or stop == end.length]
        head = check_chain(start, counted(), reached)
        if head.length == stop < end.length:
            return judge(rest=head)
        if head != end:
            raise AuditBroken(head.length + 1, f"is missing: {end.length} records were written")
    except AuditBroken as broken:
        where = f" ({last.where})" if last is not None and broken.number <= last.number else ""
        return judge(max(broken.number, 1), broken.problem + where)
    except OSError as error:
        return judge(start.length + count + 1, describe_read_error(error))
    return judge()


def describe_read_error(error: OSError) -> str:
    """Describes why a file cannot be read."""
    return f"{CANNOT_BE_READ}: {error.filename}: {error.strerror}"
