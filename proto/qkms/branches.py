"""Tells the files of a cluster from those of its clone, without any key. Pure.

A clone has the cluster's id, history and roots, and counts the same revisions. So a position that is further need
not continue this ledger. But a clone has to start its nodes. Each node with a backup folder therefore puts a
random mark into the ledger when it starts, and each file names the marks that its writer knew.

Suppose that production has the mark A, is copied at revision 100, and the clone adds the mark B:

    marks of the file   its last revision   belongs to
    A                   90                  both
    A                   103                 production, because the clone had B by then
    A, B                120                 the clone
"""

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import NamedTuple

ID_BYTES = 6
MAX_STARTS = 24
MAX_FORKS = 8
"""A ledger keeps MAX_FORKS marks of forks besides MAX_STARTS of starts, so restarts cannot push the former out."""


class Mark(NamedTuple):
    """A random id in the ledger, and what is known of the states before it.

    Attributes:
        number: Counts the marks of a history, from 1.
        is_fork: Whether a node made it because it found another branch, and not because it started.
        entry: The last log entry before the mark.
        revision: The last revision before the mark.
        recent_revision: The revisions from this one up to the mark were made between `recent_ms` and `time_ms`.
            A clone makes a few changes before its first mark, and only their times tell them from production's.
    """

    number: int
    id: bytes
    is_fork: bool = False
    entry: int = 0
    revision: int = 0
    recent_revision: int = 0
    recent_ms: int = 0
    time_ms: int = 0


class Place(NamedTuple):
    """The state at the end of a file. Its log entry and the ledger's time are 0 if the file does not tell."""

    marks: tuple[Mark, ...]
    entry: int
    revision: int
    time_ms: int = 0

    def precedes(self, mark: Mark) -> bool:
        """Whether this state can be an earlier state of the ledger that made `mark`."""
        if self.entry > mark.entry or self.revision > mark.revision:
            return False
        is_dated = self.time_ms and self.revision >= mark.recent_revision
        return not is_dated or mark.recent_ms <= self.time_ms <= mark.time_ms


@dataclass(frozen=True)
class Branch:
    """One line of changes within a history. Its marks are in order, and `id` names it among those of a folder."""

    marks: tuple[Mark, ...]
    id: str = ""

    @cached_property
    def forks(self) -> list[Mark]:
        """The marks that its nodes made when they found another branch."""
        return [mark for mark in self.marks if mark.is_fork]

    def has(self, place: Place) -> bool:
        """Whether a state of the same history is on this branch."""
        known = _count(place.marks)
        later = (mark for mark in self.marks if mark.number > known)
        return all(map(self._has_had, place.marks)) and all(map(place.precedes, later))

    @cached_property
    def _ids(self) -> dict[int, bytes]:
        return {mark.number: mark.id for mark in self.marks}

    def _has_had(self, mark: Mark) -> bool:
        if mark.number in self._ids:
            return self._ids[mark.number] == mark.id
        # Otherwise the mark must be so old that the ledger has dropped it.
        if mark.is_fork:
            return len(self.forks) >= MAX_FORKS and mark.number < self.forks[0].number
        return mark.number < _count(self.marks)


def list_branches(places: Collection[Place]) -> list[Branch]:
    """Returns the branches that are needed to hold these states of one history. Without a clone, that is one."""
    found: list[Branch] = []
    for place in sorted(places, key=lambda each: (_count(each.marks), each), reverse=True):
        if not any(branch.has(place) for branch in found):
            found.append(Branch(place.marks))
    return [Branch(branch.marks, _name(branch, found)) for branch in reversed(found)]


def _name(branch: Branch, branches: Sequence[Branch]) -> str:
    """Returns the id of a branch: that of the first mark which no other branch has.

    Later restarts of its nodes add marks, but do not change this id.
    """
    others = {mark.id for other in branches if other is not branch for mark in other.marks}
    own = [mark for mark in branch.marks if mark.id not in others] or branch.marks[-1:]
    return own[0].id.hex() if own else "unmarked"


def _count(marks: Sequence[Mark]) -> int:
    return marks[-1].number if marks else 0
