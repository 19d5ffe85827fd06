"""Finds the mutations that are neither in this node's files nor in its ledger. Call it in a thread.

A gap alone proves no tampering: a node that joins, or returns after a long time, gets a snapshot in place of the
records. So the node only reports its gaps, and the client compares those of all nodes.
"""

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from qkms_node.audit.archive import read_expired
from qkms_node.audit.records import decode_fields
from qkms_node.audit.segments import blocks_after, files_after, find_oldest, first_of
from qkms_node.audit.spool import STEM as MUTATIONS
from qkms_node.audit.summaries import Summaries
from qkms_node.service.audit.reader import Window, mutation_lines
from qkms_qkd.unreadable import UNREADABLE


@dataclass(frozen=True)
class Gap:
    """The missing records from `first` to `last`.

    Attributes:
        is_expired: Whether this node's retention has removed them.
        start_ms: The time of the record before them; 0 if it is unknown.
        end_ms: The same for the record after them.
    """

    first: int
    last: int
    is_expired: bool
    start_ms: int
    end_ms: int


def find_gaps(folder: Path, window: Window, summaries: Summaries) -> list[Gap]:
    """Returns the gaps in order. It starts again if retention removes a file meanwhile. Raises OSError."""
    while True:
        oldest = find_oldest(folder, MUTATIONS)
        try:
            return list(_list_gaps(folder, window, summaries))
        except FileNotFoundError:
            if oldest == find_oldest(folder, MUTATIONS):
                raise


def _list_gaps(folder: Path, window: Window, summaries: Summaries) -> Iterator[Gap]:
    held = [*_list_held(folder, window.base.length, summaries), (window.base.length + 1, window.end.length)]
    expired = read_expired(folder)  # after the files, because retention writes it before it removes one
    reached = 0
    for first, last in held:
        if first > reached + 1:
            times = _read_time(folder, window, reached), _read_time(folder, window, first)
            if reached < expired:
                yield Gap(reached + 1, min(expired, first - 1), True, *times)
            if expired < first - 1:
                yield Gap(max(reached, expired) + 1, first - 1, False, *times)
        reached = max(reached, last)


def _list_held(folder: Path, last: int, summaries: Summaries) -> Iterator[tuple[int, int]]:
    """Yields the first and last number of each run of records that begins by record `last`."""
    for path, end in files_after(folder, MUTATIONS, 0):
        first = first_of(path)
        if first > last:
            return
        if (summary := summaries.find(path)) is not None:
            yield first, summary.end.length
        else:
            for block in blocks_after(folder, MUTATIONS, first - 1, min(end, last)):
                yield block.number, block.number + len(block.texts) - 1


def _read_time(folder: Path, window: Window, number: int) -> int:
    line = next(mutation_lines(folder, number - 1, window), None) if number else None
    with suppress(*UNREADABLE):
        if line is not None and line.number == number:
            return decode_fields(line.text).time_ms
    return 0
