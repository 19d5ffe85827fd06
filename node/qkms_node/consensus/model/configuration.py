"""Cluster configurations (voters and learners) and their history along the log. Pure.

A configuration takes effect when it is appended, not when it is committed (Raft dissertation, chapter 4). A
member always uses the newest one in its log, and returns to the previous one when that entry is truncated. A
learner receives and applies the log, but neither votes nor counts towards a majority.
"""

from collections.abc import Collection
from typing import Annotated

import msgspec

from qkms.key_ids import BASIC_NAME

MemberId = Annotated[str, msgspec.Meta(pattern=f"^{BASIC_NAME}$")]
Address = Annotated[str, msgspec.Meta(min_length=3, max_length=300)]
Members = dict[MemberId, Address]


class Configuration(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """The members of the cluster, as Raft sees them. No member is both a voter and a learner.

    Attributes:
        voters: Maps the id of each voter to the host:port that peers dial.
        learners: The same for each learner.
        witnesses: The sorted ids of the members that only vote (`raft.witnesses`). Needs cluster version 12.
    """

    voters: Members = {}
    learners: Members = {}
    witnesses: tuple[MemberId, ...] = ()

    def to_array(self) -> tuple[object, ...]:
        """The form to encode. Without witnesses it has two elements, because older releases refuse a third."""
        fields = self.voters, self.learners
        return (*fields, self.witnesses) if self.witnesses else fields

    @property
    def members(self) -> Members:
        """Voters and learners."""
        return {**self.voters, **self.learners}

    def has(self, member: str) -> bool:
        """True if `member` is a voter or a learner."""
        return member in self.voters or member in self.learners

    def is_quorum(self, ids: Collection[str]) -> bool:
        """True if `ids` include more than half of the voters."""
        return sum(voter in ids for voter in self.voters) * 2 > len(self.voters)


NOBODY = Configuration()


class LoggedConfiguration(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """A configuration and the log entry that contains it; index 0 for the operator's initial list."""

    index: int
    term: int
    configuration: Configuration

    def to_array(self) -> tuple[object, ...]:
        """The form to encode; see `Configuration.to_array`."""
        return self.index, self.term, self.configuration.to_array()

    def is_newer_than(self, other: LoggedConfiguration) -> bool:
        """Compares by Raft's order of log entries: term first, then index."""
        return (self.term, self.index) > (other.term, other.index)


class ConfigurationLog:
    """The configurations in a log, oldest first; the last one is in effect.

    `version` increases with every change, so that dependent state can be refreshed.
    """

    def __init__(self, first: Configuration) -> None:
        self._placed = [LoggedConfiguration(0, 0, first)]
        self.version = 0

    @property
    def newest(self) -> LoggedConfiguration:
        """The configuration in effect."""
        return self._placed[-1]

    def at(self, index: int) -> LoggedConfiguration:
        """The configuration in effect for a log that ends at `index`."""
        return next((p for p in reversed(self._placed) if p.index <= index), self._placed[0])

    def since(self, index: int) -> list[Configuration]:
        """The configuration at `index`, and all later ones."""
        oldest = self.at(index).index
        return [placed.configuration for placed in self._placed if placed.index >= oldest]

    def members_since(self, index: int) -> Members:
        """All members of the configuration at `index` and of any later one."""
        return {member: at for each in self.since(index) for member, at in each.members.items()}

    def append(self, placed: LoggedConfiguration) -> None:
        """Adds the configuration of an entry that was appended to the log."""
        self._placed.append(placed)
        self.version += 1

    def cut(self, index: int) -> None:
        """Removes the configurations of truncated entries, from `index` on."""
        kept = [p for p in self._placed if p.index < index]
        if len(kept) < len(self._placed):
            self._placed = kept
            self.version += 1

    def cover(self, index: int, placed: LoggedConfiguration) -> None:
        """Takes over `placed` from a snapshot, as the configuration in effect at `index`."""
        self._placed = [placed, *(p for p in self._placed if p.index > index)]
        self.version += 1

    def forget(self, index: int) -> None:
        """Drops the configurations that are no longer in effect at `index`."""
        oldest = self.at(index).index
        self._placed = [p for p in self._placed if p.index >= oldest]
