"""Gives the parts of the engine typed access to Raft's state, which PySyncObj keeps in private attributes.

Role, term, vote, log, commit index and election deadline exist only once, in the library's object, so the library
and our parts cannot disagree about them. Time comes from the library's monotonic clock. It is looked up at every
call, so that a simulation can replace it everywhere at once.

Log indexes differ from positions in the journal. After the log was trimmed to entry 100, `base_index` is 100,
position 0 keeps only that entry's term, and entry 103 is at position 3. The methods here all take indexes.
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
    """Reads and changes the Raft state of one member, on the engine's thread.

    Attributes:
        timing: Timers that allow for the round trip to the farthest voter, which may take part in an election.
        near_timing: Timers that allow only for the nearest majority. They decide how long a leader may be silent.
            Both start as configured, and `timers` adapts them.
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
        """Adopts a term, and records whom this member has voted for in it.

        Both reach the disk before any message is sent.
        """
        self._engine._SyncObj__setCurrentTerm(term, vote)

    @property
    def election_deadline(self) -> float:
        return float(self._engine._SyncObj__raftElectionDeadline)

    def set_timers(self, timing: Timing, near_timing: Timing) -> None:
        """Replaces the timers, also those of the library. A running election timeout grows with them."""
        old, new = (self.near_timing, near_timing) if self.leader else (self.timing, timing)
        self._extend_election(max(0.0, new.election_timeout_min_s - old.election_timeout_min_s))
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

    def excuse_silence(self, pause_s: float) -> None:
        """Extends the timeouts after this member has stood still, because it could hear nobody meanwhile."""
        self._extend_election(pause_s)
        responded_at = self._engine._SyncObj__lastResponseTime
        for peer, time in responded_at.items():
            responded_at[peer] = min(time + pause_s, self.now())

    def _extend_election(self, seconds: float) -> None:
        if self.election_deadline:  # `elect_now` stays in effect
            self._engine._SyncObj__raftElectionDeadline += seconds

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
        """Records that `peer` has the log up to entry `match` on disk. The library commits what a majority has."""
        self._engine._SyncObj__raftMatchIndex[node_of(peer)] = match
        self.responded(peer)

    def responded(self, peer: str) -> None:
        """Records that `peer` has answered in this term. A leader that no majority answers steps down."""
        self._engine._SyncObj__lastResponseTime[node_of(peer)] = self.now()

    def next_heartbeat(self) -> float:
        """Returns when the leader's next heartbeat is due, on the engine's clock."""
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
        """Returns the term of an entry from `base_index` on, or None if the log does not reach it."""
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
        """Deletes the entries from `index` on, and undoes the membership changes among them."""
        self.journal.deleteEntriesFrom(index - self.base_index)
        self.members.cut(index)

    def reset(self, index: int, term: int) -> None:
        """Discards the whole log for a snapshot that ends with entry `index` of `term`.

        The next entry follows that.
        """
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
        """Records that the state machine has applied every entry up to `index`."""
        self._engine._SyncObj__raftLastApplied = index
