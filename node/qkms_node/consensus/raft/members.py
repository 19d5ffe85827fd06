"""The membership in effect for this member, kept in step with PySyncObj.

The library's commit rule, check-quorum and vote requests use its set of other nodes. This module keeps that set
equal to the other voters of the newest configuration in the log; in the unmodified library it changes
independently of the log (defect E). Learners are never in the set.
"""

from collections.abc import Collection, Iterable
from functools import cache
from typing import Any

from pysyncobj import syncobj as library
from pysyncobj.node import Node

from qkms_node.consensus.model.configuration import Configuration, ConfigurationLog, LoggedConfiguration
from qkms_node.consensus.model.entries import CONFIGURATION, Entry, decode_configuration

node_of = cache(Node)  # one object per member, because the library's tables look nodes up by identity


class Members:
    """`log`: the configurations in this member's log. Change it only through the methods of this class."""

    def __init__(self, engine: Any, self_id: str, first: Configuration) -> None:
        self._engine = engine
        self._id = self_id
        self.log = ConfigurationLog(first)
        self.other_voters: list[str] = []
        self.is_voter = False
        self._changed()

    @property
    def configuration(self) -> Configuration:
        """The configuration in effect on this member."""
        return self.log.newest.configuration

    def is_quorum(self, ids: Collection[str]) -> bool:
        """True if `ids` include a majority of the voters."""
        return self.configuration.is_quorum(ids)

    @property
    def is_alone(self) -> bool:
        """True if this member is the only voter."""
        return self.is_voter and not self.other_voters

    def appended(self, entries: Iterable[Entry]) -> None:
        """Takes over configurations from entries that were appended to the log. Raises EntryUnreadable."""
        for entry in entries:
            if entry[0][:1] == CONFIGURATION:
                placed = decode_configuration(entry)
                assert placed is not None
                self.log.append(placed)
                self._changed()

    def cut(self, index: int) -> None:
        """Removes the configurations of truncated entries, from `index` on."""
        self.log.cut(index)
        self._changed()

    def covered(self, index: int, placed: LoggedConfiguration | None) -> None:
        """Takes over `placed`, the configuration in effect at `index`, from a snapshot; None if it has none."""
        if placed is not None:
            self.log.cover(index, placed)
            self._changed()

    def _changed(self) -> None:
        engine = self._engine
        voters = self.configuration.voters
        self.is_voter = self._id in voters
        self.other_voters = sorted(voter for voter in voters if voter != self._id)
        nodes = [node_of(voter) for voter in self.other_voters]
        engine._SyncObj__otherNodes = set(nodes)
        now = float(library.monotonicTime())
        for node in nodes:
            engine._SyncObj__raftMatchIndex.setdefault(node, 0)
            engine._SyncObj__lastResponseTime.setdefault(node, now)
