"""Verifies the audit files of a node.

Reports the first wrong record with its file and line. Unreadable files count as a broken chain. Call these
functions in a thread, never on the event loop.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from qkms.audit import (
    MUTATIONS_GENESIS,
    AuditBroken,
    AuditPublicKey,
    Head,
    SignedHead,
    check_chain,
    signed_by,
)
from qkms_node.audit.chain_files import Line, lines_after
from qkms_node.audit.spool import STEM as MUTATIONS
from qkms_node.service.audit.reader import CALLS, Window, call_lines, check_line, spooled_lines


@dataclass(frozen=True)
class Verdict:
    """Result of verifying one chain. `broken`: number of the first wrong record; 0: intact."""

    chain: str
    records: int
    anchors: int
    broken: int = 0
    problem: str = ""


def verify_mutations(folder: Path, window: Window) -> Verdict:
    """Verifies the files and the ledger's window against the ledger's own head."""
    count, head = 0, Head(0, MUTATIONS_GENESIS)
    try:
        for line in spooled_lines(folder, 0, window.base.length):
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
        return Verdict(MUTATIONS, count, 0, max(broken.number, 1), broken.problem)
    except OSError as error:
        return Verdict(MUTATIONS, count, 0, count + 1, describe_read_error(error))
    return Verdict(MUTATIONS, count + len(window.lines), 0)


def verify_calls(
    folder: Path,
    cluster_id: str,
    start: Head,
    end: Head,
    keys: Mapping[str, AuditPublicKey],
    anchors: Sequence[SignedHead],
) -> Verdict:
    """Verifies this node's calls from `start` to `end` against the anchors in the ledger."""
    count = 0
    last: Line | None = None

    def counted() -> Iterator[bytes]:
        nonlocal count, last
        for last in call_lines(folder, start.length, end):
            yield last.text
            count += 1

    try:
        for anchor in anchors:
            if anchor.key_id not in keys or not signed_by(keys[anchor.key_id], cluster_id, anchor):
                raise AuditBroken(anchor.head.length, "has an anchor whose signatures do not verify")
        head = check_chain(start, counted(), anchors)
        if head != end:
            raise AuditBroken(head.length + 1, f"is missing: {end.length} records were written")
    except AuditBroken as broken:
        where = f" ({last.where})" if last is not None and broken.number <= last.number else ""
        return Verdict(CALLS, count, len(anchors), max(broken.number, 1), broken.problem + where)
    except OSError as error:
        return Verdict(CALLS, count, len(anchors), count + 1, describe_read_error(error))
    return Verdict(CALLS, count, len(anchors))


def describe_read_error(error: OSError) -> str:
    """Describes why a file cannot be read."""
    return f"cannot be read: {error.filename}: {error.strerror}"
