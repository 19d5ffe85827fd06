"""Decides which audit files must go, and how long a disk lasts if none may. Pure."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

DAY_S = 86_400
LOW_BYTES = 256 * 1024 * 1024
"""A node warns of its disk below this."""
RESERVE_BYTES = LOW_BYTES + 64 * 1024 * 1024
FOLLOWER_S = 600
SHORTEST_SAMPLE_S = 6 * 3_600
"""The rate of growth is averaged over at least this time, so that a short burst does not dominate it."""


@dataclass(frozen=True)
class File:
    """An audit file.

    Attributes:
        written_s: The Unix time of its last record.
        end: The number of its last record, or 0 if the file is still open.
    """

    path: Path
    size: int
    written_s: float
    end: int


@dataclass(frozen=True)
class Usage:
    """The files of both chains, oldest first, and their disk."""

    calls: Sequence[File]
    mutations: Sequence[File]
    disk_bytes: int
    free_bytes: int

    @property
    def size(self) -> int:
        """The bytes of all files."""
        return _add(self.calls) + _add(self.mutations)


@dataclass(frozen=True)
class Surplus:
    """The files that must be removed, and how many bytes of room are still missing once they are gone."""

    calls: list[File]
    mutations: list[File]
    missing_bytes: int


def limit_file_size(rotate_bytes: int, max_bytes: int, disk_bytes: int) -> int:
    """Returns the size at which the open file is closed: `rotate_bytes`, or less for a small budget or disk.

    Only closed files can be removed, so the open ones must be a small part of the budget and of the disk.
    """
    return min(rotate_bytes, max_bytes // 16, disk_bytes // 32) if max_bytes else rotate_bytes


def measure_room(usage: Usage, reserve: float = 1.0) -> int:
    """Returns how many bytes the audit files may take on the disk, including those that they take already.

    `reserve` is the fraction of the disk's reserve that has to stay free.
    """
    available = usage.size + usage.free_bytes
    return available - int(min(RESERVE_BYTES, usage.disk_bytes // 2) * reserve)


def select_deletions(usage: Usage, max_bytes: int, before_s: float, now_s: float) -> Surplus:
    """Like `select_surplus`, but spares the files of the last FOLLOWER_S seconds if it can.

    That gives the clients that follow the log time to read them. The files are spared only as long as half of the
    disk's reserve stays free.
    """
    older = select_surplus(usage, max_bytes, min(before_s, now_s - FOLLOWER_S))
    urgent = select_surplus(usage, max_bytes, before_s, reserve=0.5)
    calls = max(older.calls, urgent.calls, key=len)
    mutations = max(older.mutations, urgent.mutations, key=len)
    return Surplus(calls, mutations, select_surplus(usage, max_bytes, before_s).missing_bytes)


def select_surplus(
    usage: Usage, max_bytes: int, before_s: float, fill: float = 1.0, reserve: float = 1.0
) -> Surplus:
    """Selects the oldest closed files to remove, until the others take at most the fraction `fill` of their room.

    Only files that were last written before `before_s` are selected. The mutations have a share of the budget of
    their own, and lose files only if they exceed it. So a flood of calls cannot displace them.
    """
    share = min(max_bytes, usage.disk_bytes // 2) // 4
    mutations = list(_select_oldest(usage.mutations, int(share * fill), before_s))
    room = min(max_bytes, measure_room(usage, reserve)) - _add(usage.mutations) + _add(mutations)
    calls = list(_select_oldest(usage.calls, int(room * fill), before_s))
    return Surplus(calls, mutations, max(0, _add(usage.calls) - _add(calls) - room))


def estimate_days_left(usage: Usage, now_s: float) -> float | None:
    """The days until the disk is low, at the rate of the files that were closed in the last day."""
    rate = 0.0
    for files in (usage.calls, usage.mutations):
        if recent := [file for file in files if file.end and file.written_s > now_s - DAY_S]:
            begun_s = files[max(0, files.index(recent[0]) - 1)].written_s
            rate += _add(recent) / max(SHORTEST_SAMPLE_S, now_s - begun_s)
    return max(0, usage.free_bytes - LOW_BYTES) / rate / DAY_S if rate else None


def _select_oldest(files: Sequence[File], room: int, before_s: float) -> Iterator[File]:
    left = _add(files)
    for file in files:
        if left <= room or not file.end or file.written_s >= before_s:
            return
        left -= file.size
        yield file


def _add(files: Sequence[File]) -> int:
    return sum(file.size for file in files)
