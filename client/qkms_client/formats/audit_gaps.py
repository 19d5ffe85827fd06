"""Finds the records that a history's audit copy lacks, usually because retention has deleted them. Pure."""

from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from qkms.audit import fields_of, number_of
from qkms_client.formats.segments import convert_time, format_time

_LAST_MS = 2**45


class Gap(NamedTuple):
    """Missing records, between two lines. `before`: empty if the copy begins after the gap."""

    history: int
    before: bytes
    after: bytes


def find_gaps(history: int, lines: Iterable[bytes], revision: int) -> Iterator[Gap]:
    """Yields the gaps that may hide a change after `revision`. The lines may repeat, in any order."""
    by_number = {number_of(line): line for line in lines if read_revision(line)}
    before = b""
    for number, line in sorted(by_number.items()):
        if number > number_of(before) + 1 and read_revision(line) > revision + 1:
            yield Gap(history, before, line)
        before = line


def describe_gaps(gaps: Sequence[Gap]) -> Iterator[str]:
    """Yields one span for each history, from its first gap to its last. The gaps must be in order."""
    for history in dict.fromkeys(gap.history for gap in gaps):
        own = [gap for gap in gaps if gap.history == history]
        since, end = (format_time(convert_time(read_time(line))) for line in (own[0].before, own[-1].after))
        span = f"between {since} and {end}" if own[0].before else f"from before {end}"
        yield f"the folder lacks audit records of history {history} {span}"


def read_revision(line: bytes) -> int:
    """Returns the revision of a record; 0 if it cannot be read."""
    return _read_number(line, "revision", 2**63)


def read_time(line: bytes) -> int:
    """Returns the time of a record in milliseconds; 0 if it cannot be read."""
    return _read_number(line, "time_ms", _LAST_MS)


def _read_number(line: bytes, field: str, highest: int) -> int:
    try:
        number = fields_of(line).get(field)
    except ValueError:
        return 0
    return number if isinstance(number, int) and 0 <= number <= highest else 0
