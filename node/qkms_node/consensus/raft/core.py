"""Typed access to PySyncObj's private state.

Role, term, vote, log, commit index and election deadline are private attributes of the library's object; the
parts of the engine read and change them through this module. Time is the library's own monotonic clock, looked
up at every call, so that a simulation can replace it for all parts at once.
"""

import random
from collections.abc import Callable
from typing import Any

from pysyncobj import syncobj as library

from qkms_node.consensus.journal.journal import DurableJournal
from qkms_node.consensus.model.configuration import Configuration
from qkms_node.consensus.model.entries import Entry
from qkms_node.consensus.model.messages import Message
from qkms_node.consensus.model.replica import Role
from qkms_node.consensus.model.settings import Limits, Timing
from qkms_node.consensus.raft.members import Members, node_of
from qkms_node.consensus.raft.outbox import Outbox

Report = Callable[..., None]  # (event, **fields): one structured log line

_ROLES = {0: Role.FOLLOWER, 1: Role.CANDIDATE, 2: Role.LEADER}
_STATES = {role: state for state, role in _ROLES.items()}


class ProtocolBroken(Exception):
    """Raft's guarantees are violated: two leaders in one term, or a committed entry replaced.

    The node must stop before the damage spreads; its journal shows what happened.
    """

    code = "PROTOCOL_BROKEN"


class Core:
    """Reads and changes the library's state on behalf of one member's engine.

    `timing` fits the farthest voter, which may take part in an election. `near_timing` fits the nearest majority,
    and decides how long a leader may be silent. Both start as configured, and follow `round_trips`.
    """

    def __init__(
        self,
        engine: Any,
        journal: DurableJournal,
        outbox: Outbox,
        timing: Timing,
        limits: Limits,
        report: Report,
        rng: random.Random,
        first: Configuration,
    ) -> None:
        self._engine = engine
        self.journal = journal
        self.timing = self.near_timing = timing
        self.limits = limits
        self.report = report
        self.rng = rng
        self.id: str = engine.selfNode.id
        self.members = Members(engine, self.id, first)
        self._outbox = outbox
        self.connected: frozenset[str] = frozenset()  # ids of the peers with a live connection
        self.no_successors: frozenset[str] = frozenset()  # members that should not lead, such as witnesses
        self.witnesses: frozenset[str] = frozenset()  # see the module `witnesses`; may include this member
        self.trusted_witness: str | None = None  # the one that an operator lets lead
        self.is_stalled = False  # the node's event loop hangs, so this member should not lead

    @staticmethod
    def now() -> float:
        """Seconds on the engine's monotonic clock."""
        return float(library.monotonicTime())

    def only_votes(self, member: str) -> bool:
        """True if `member` is a witness that may not lead now."""
        return member in self.witnesses and member != self.trusted_witness

    # Peers.

    def connections_changed(self) -> None:
        """Updates `connected` after a connection was opened or lost."""
        self.connected = frozenset(node.id for node in self._engine._SyncObj__connectedNodes)

    def send(self, peer: str, message: Message) -> None:
        """Queues `message`; it is sent after the tick's flush if `peer` is connected."""
        self._outbox.put(peer, message)

    def speaks_to(self, peer: str) -> bool:
        """True if this tick already has a message for `peer`."""
        return self._outbox.has(peer)

    def speaks_to_any(self) -> bool:
        """True if this tick already has a message for any connected peer."""
        return any(self._outbox.has(peer) for peer in self.connected)

    # Term and role.

    @property
    def role(self) -> Role:
        return _ROLES[self._engine._SyncObj__raftState]

    @property
    def term(self) -> int:
        return int(self._engine._SyncObj__raftCurrentTerm)

    @property
    def voted_for(self) -> str | None:
        vote: str | None = self._engine._SyncObj__votedForNodeId
        return vote

    @property
    def leader(self) -> str | None:
        """The leader that this node knows of."""
        node = self._engine._SyncObj__raftLeader
        return None if node is None else str(node.id)

    def follow(self, leader: str | None) -> None:
        """Makes this node a follower of `leader`."""
        self._engine._SyncObj__raftLeader = None if leader is None else node_of(leader)
        self._engine._SyncObj__setState(_STATES[Role.FOLLOWER])

    def set_term(self, term: int, vote: str | None) -> None:
        """Adopts `term` with `vote` in it; both are durable before any message is sent."""
        self._engine._SyncObj__setCurrentTerm(term, vote)

    @property
    def election_deadline(self) -> float:
        return float(self._engine._SyncObj__raftElectionDeadline)

    def set_timers(self, timing: Timing, near_timing: Timing) -> None:
        """Replaces the timers, also those of the library. A running election timeout keeps its deadline."""
        self.timing = timing
        self.near_timing = near_timing
        configuration = self._engine.conf
        configuration.raftMinTimeout = timing.election_timeout_min_s
        configuration.raftMaxTimeout = timing.election_timeout_max_s
        configuration.leaderFallbackTimeout = timing.leader_fallback_s

    def postpone_election(self, timing: Timing | None = None) -> None:
        """Starts a new random election timeout."""
        timing = timing or self.timing
        timeout_s = self.rng.uniform(timing.election_timeout_min_s, timing.election_timeout_max_s)
        self._engine._SyncObj__raftElectionDeadline = self.now() + timeout_s

    def hasten_election(self, deadline: float) -> None:
        """Ends the election timeout at `deadline`, unless it ends earlier."""
        self._engine._SyncObj__raftElectionDeadline = min(deadline, self.election_deadline)

    def elect_now(self) -> None:
        """Makes the library start an election at its next tick."""
        self._engine._SyncObj__raftElectionDeadline = 0.0

    def win(self) -> None:
        """Makes this node leader of the current term."""
        self._engine._SyncObj__onBecomeLeader()

    # Leadership.

    @property
    def no_op_index(self) -> int:
        """Index of the entry that this node appended when it became leader."""
        return int(self._engine._SyncObj__noopIDx)

    def acknowledged(self, peer: str, match: int) -> None:
        """Tells the library's commit rule and check-quorum how much of the log `peer` holds durably."""
        self._engine._SyncObj__raftMatchIndex[node_of(peer)] = match
        self.responded(peer)

    def responded(self, peer: str) -> None:
        """Tells check-quorum that `peer` answered in this term."""
        self._engine._SyncObj__lastResponseTime[node_of(peer)] = self.now()

    def next_heartbeat(self) -> float:
        return float(self._engine._SyncObj__newAppendEntriesTime)

    def heartbeat_sent(self) -> None:
        self._engine._SyncObj__newAppendEntriesTime = self.now() + self.timing.heartbeat_s

    # Log.

    @property
    def last_index(self) -> int:
        return int(self.journal[-1][1])

    @property
    def last_term(self) -> int:
        return int(self.journal[-1][2])

    @property
    def base_index(self) -> int:
        """The index just before the first retained entry."""
        return int(self.journal[0][1])

    def term_at(self, index: int) -> int | None:
        """The term of entry `index`, including the base; None if it is not in the log."""
        position = index - self.base_index
        return int(self.journal[position][2]) if 0 <= position < len(self.journal) else None

    def entries(self, first: int, last: int, max_bytes: int) -> list[Entry]:
        """Returns entries from `first` to `last`: at least one, and as many as fit in `max_bytes`."""
        base = self.base_index
        taken: list[Entry] = []
        size = 0
        for position in range(first - base, min(last - base, len(self.journal) - 1) + 1):
            entry: Entry = self.journal[position]
            size += len(entry[0])
            if taken and size > max_bytes:
                break
            taken.append(entry)
        return taken

    def append(self, fresh: list[Entry]) -> None:
        """Appends entries; a configuration among them takes effect immediately."""
        for entry in fresh:
            self.journal.add(*entry)
        self.members.appended(fresh)

    def cut(self, index: int) -> None:
        """Truncates the log from `index` on, including its configurations."""
        self.journal.deleteEntriesFrom(index - self.base_index)
        self.members.cut(index)

    def reset(self, index: int, term: int) -> None:
        """Discards the whole log, which continues after (`index`, `term`); a snapshot covers that entry."""
        self.journal.reset(index, term)
        self.members.cut(index + 1)

    @property
    def commit_index(self) -> int:
        return int(self._engine._SyncObj__raftCommitIndex)

    def commit_to(self, index: int) -> None:
        """Advances the commit index; never moves it back."""
        if index > self.commit_index:
            self._engine._SyncObj__raftCommitIndex = index
            self.journal.setRaftCommitIndex(index)

    @property
    def applied_index(self) -> int:
        return int(self._engine._SyncObj__raftLastApplied)

    def applied(self, index: int) -> None:
        self._engine._SyncObj__raftLastApplied = index
