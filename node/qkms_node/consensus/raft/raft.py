"""One Raft member: PySyncObj's engine, with the methods that have defects overridden.

The library is not modified. It still provides the tick, the start of an election, the commit rule, and the check
that makes a leader without a quorum step down. `_SyncObj__name` is how a subclass reaches its private `__name`.
Each override names its defects by their letters in docs/internals/decisions/pysyncobj.md. A test keeps digests of
the originals, so an upgrade of the library forces a review.

Everything runs on one thread, and no message leaves before the state that it speaks of is on disk. For example, a
follower receives entry 8, appends it in memory, and puts its acknowledgement into the outbox. `tick` flushes the
journal, and only then releases the outbox. A power loss in between loses the entry, but also the acknowledgement.

There is one exception. A leader whose term and vote are on disk sends new entries before its own flush, so that
all disks write at the same time. It counts its own copy only afterwards (Raft dissertation, 10.2.1).
"""

import random
import time
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from pysyncobj import SyncObj, SyncObjConf
from pysyncobj.node import Node

from qkms_node.consensus.journal.journal import DurableJournal
from qkms_node.consensus.model.configuration import NOBODY, Configuration
from qkms_node.consensus.model.files import free_bytes
from qkms_node.consensus.model.messages import Message, TimeoutNow
from qkms_node.consensus.model.replica import Role, StateMachine
from qkms_node.consensus.model.settings import Limits, Timing
from qkms_node.consensus.raft.application import Application
from qkms_node.consensus.raft.batching import Batcher
from qkms_node.consensus.raft.bootstrap import Bootstrap
from qkms_node.consensus.raft.changes import Changes
from qkms_node.consensus.raft.clocks import Clocks
from qkms_node.consensus.raft.core import Core, Report
from qkms_node.consensus.raft.disk_space import DiskSpace
from qkms_node.consensus.raft.dispatch import Dispatch
from qkms_node.consensus.raft.elections import Elections
from qkms_node.consensus.raft.following import Following
from qkms_node.consensus.raft.leading import Leading
from qkms_node.consensus.raft.members import node_of
from qkms_node.consensus.raft.outbox import Network, Outbox
from qkms_node.consensus.raft.pauses import Pauses
from qkms_node.consensus.raft.proposals import Proposal, Proposals
from qkms_node.consensus.raft.reads import Reads
from qkms_node.consensus.raft.round_trips import RoundTrips
from qkms_node.consensus.raft.snapshot_sending import SnapshotSending
from qkms_node.consensus.raft.snapshots import Background, Snapshots
from qkms_node.consensus.raft.stepping_down import SteppingDown
from qkms_node.consensus.raft.timers import Timers
from qkms_node.consensus.raft.witnesses import IsReport, Witnesses
from qkms_node.consensus.snapshot.snapshot_store import SnapshotStore

LONGEST_WAIT_S = 0.05


@dataclass(frozen=True)
class Environment:
    """External dependencies of the engine; a simulation supplies its own."""

    network: Network
    background: Background
    report: Report
    rng: random.Random
    wall_ms: Callable[[], int] = lambda: time.time_ns() // 1_000_000
    free_bytes: Callable[[Path], int] = free_bytes
    answered: Callable[[Raft], None] = lambda _: None  # called when callers may be answered before the tick ends
    is_report: IsReport = lambda _witness, _command: False


class _NothingToPoll:
    """Stands in for the library's poller, which has no network connections to watch."""

    def poll(self, timeout_s: float) -> None:
        """Returns immediately, without a system call."""


class Raft(SyncObj):  # type: ignore[misc]  # the library is untyped
    """The engine of one member. The constructor loads the data on disk, and raises if that cannot be trusted.

    `SyncObjReplica` explains the arguments that the two have in common.
    """

    def __init__(
        self,
        node_id: str,
        members: Mapping[str, str],
        cluster_id: str,
        journal: DurableJournal,
        store: SnapshotStore,
        machine: StateMachine,
        timing: Timing,
        limits: Limits,
        environment: Environment,
        *,
        joining: bool = False,
        remembered: Mapping[str, str] | None = None,
        may_bootstrap: bool = True,
        witnesses: Collection[str] = (),
    ) -> None:
        first = NOBODY if joining else Configuration(dict(members))
        self.__environment = environment
        self.__outbox = outbox = Outbox(environment.network, self.__translate)
        configuration = SyncObjConf(
            autoTick=False,
            appendEntriesPeriod=timing.heartbeat_s,
            raftMinTimeout=timing.election_timeout_min_s,
            raftMaxTimeout=timing.election_timeout_max_s,
            leaderFallbackTimeout=timing.leader_fallback_s,
            connectionTimeout=timing.election_timeout_max_s,  # unused, but validated against the others
            # True keeps the library from opening a pipe; `Leading` decides what is sent.
            appendEntriesUseBatch=True,
            onStateChanged=self.__state_changed,
        )
        others = [node_of(voter) for voter in first.voters if voter != node_id]
        super().__init__(node_of(node_id), others, configuration, transport=outbox)
        self.core = core = Core(self, journal, outbox, timing, limits, environment.report, environment.rng, first)
        self.bootstrap = Bootstrap(core, remembered or {}, may_bootstrap)
        self.elections = Elections(core, journal.newcomer, self.bootstrap)
        self.pauses = Pauses(core)
        self.round_trips = RoundTrips(core, self.pauses)
        self.timers = Timers(core, self.round_trips, self.pauses)
        self.proposals = Proposals(core)
        self.reads = Reads(core)
        self.application = Application(core, machine, self.proposals)
        sending = SnapshotSending(core, store)
        self.leading = Leading(core, self.proposals, sending)
        self.changes = Changes(
            core, self.leading, self.proposals, environment.network.admit, members, remembered or {}, witnesses
        )
        self.witnesses = Witnesses(core, environment.is_report)
        self.clocks = Clocks(core, environment.wall_ms)
        self.disk_space = DiskSpace(core, lambda: environment.free_bytes(journal.folder))
        self.__stepping_down = SteppingDown(core, self.leading, self.disk_space, self.clocks)
        self.__batcher = Batcher(core, self.proposals, self.clocks)
        self.following = Following(core, self.elections, journal.newcomer)
        self.snapshots = Snapshots(
            core, store, machine, self.application, self.proposals, sending, environment.background, cluster_id
        )
        self.__dispatch = Dispatch(core, self)
        self._poller = _NothingToPoll()
        self.__adopt(journal)

    def __adopt(self, journal: DurableJournal) -> None:
        """Replaces the library's in-memory journal with ours and restores its state."""
        self._SyncObj__raftLog = journal
        self._SyncObj__raftCurrentTerm = max(journal.getCurrentTerm(), journal[-1][2])
        self._SyncObj__votedForNodeId = journal.getVotedForNodeId()
        self._SyncObj__raftCommitIndex = 1
        self._SyncObj__needLoadDumpFile = False
        # This commit index was reached before, so entries after the snapshot may be applied up to it.
        hint = journal.getRaftCommitIndex()
        self.snapshots.load()
        self.core.members.appended(entry for entry in journal[1:] if entry[1] > self.core.applied_index)
        self.core.commit_to(min(hint, self.core.last_index))
        while self.application.behind:
            self.application.step()
        self.core.postpone_election()

    def tick(self) -> float:
        """Runs one round and returns the seconds until the next one is due. Any exception is fatal."""
        self.pauses.step()
        self.disk_space.step()
        self.proposals.disk_full = self.disk_space.full
        self.bootstrap.step()
        self.changes.step()
        self.witnesses.step()
        self.clocks.step()
        self.round_trips.step()
        self.__stepping_down.step()
        counts_alone = self.core.role is Role.LEADER and self.core.members.is_alone
        acknowledges = self.core.role is not Role.LEADER and not self.__awaits_slow_disk()
        if (acknowledges or counts_alone) and self.core.journal.awaits_flush:
            # The leader waits for a follower's acknowledgement, so flush before applying entries. If a
            # membership change left this member as the only voter, this tick commits that change, so our copy
            # must be durable first.
            self.core.journal.flush()
            self.pauses.step()
            self.__outbox.release()
        self.timers.adapt()
        self.elections.hold()
        self.doTick(0.0)
        self.reads.step()
        self.leading.announce()
        if self.core.role is Role.LEADER and self.core.journal.awaits_only_entries:
            # Lets followers write in parallel. The leader counts its own copy from the next tick on.
            self.__outbox.release()
        if self.__awaits_slow_disk():
            self.__outbox.release_requests()
            self.__environment.answered(self)
        self.core.journal.flush()
        self.pauses.step()
        self.leading.flushed()
        self.__outbox.release()
        self.proposals.expire()
        wait_s = self.__next_wait()
        self.pauses.expect_step(wait_s)
        return wait_s

    def __awaits_slow_disk(self) -> bool:
        """Returns whether new entries, but no term or vote, wait for a disk whose last sync was slow.

        Callers are then served before the flush, or each step of their calls would wait for another sync. They
        see only committed entries, which a majority already has on disk.
        """
        journal = self.core.journal
        is_slow = journal.syncs.latest_s[-1] > self.core.timing.heartbeat_s
        return is_slow and journal.awaits_flush and journal.awaits_only_entries

    def propose(self, proposal: Proposal) -> None:
        """Takes a proposal from a caller of this node."""
        if proposal.change is None:
            self.proposals.add(proposal)
        else:
            self.changes.propose(proposal, proposal.change)

    def peer_connected(self, peer: str) -> None:
        """Called when a connection to `peer` opens."""
        self._SyncObj__onNodeConnected(node_of(peer))
        self.core.connections_changed()
        self.elections.greet(peer)
        self.pauses.greet(peer)
        self.round_trips.peer_changed(peer)
        self.clocks.announce_to(peer)
        self.disk_space.announce_to(peer)
        self.changes.peer_connected(peer)
        self.leading.peer_changed(peer)

    def peer_disconnected(self, peer: str) -> None:
        """Called when the connection to `peer` is lost, with all messages in transit."""
        self._SyncObj__onNodeDisconnected(node_of(peer))
        self.core.connections_changed()
        self.__outbox.drop(peer)
        self.timers.adapt()
        self.elections.lost(peer)
        self.round_trips.peer_changed(peer)
        self.leading.peer_changed(peer)
        self.proposals.lost(peer)
        self.changes.lost(peer)

    def receive(self, peer: str, message: Message) -> None:
        """Handles one message of an authenticated peer; answers are sent with the next tick."""
        self.__dispatch.receive(peer, message)

    def __next_wait(self) -> float:
        """Returns the seconds until the next heartbeat, election or deadline, or 0 if work is waiting."""
        core = self.core
        if self.application.behind:
            return 0.0
        if core.role is Role.LEADER and core.members.is_alone and core.commit_index < core.last_index:
            return 0.0  # alone: the next tick commits flushed entries, and no answer will wake us
        timer = core.next_heartbeat() if core.role is Role.LEADER else core.election_deadline
        calls = min(self.proposals.next_deadline(), self.reads.next_deadline())
        due = min(timer, self.leading.next_announcement, calls)
        return min(max(due - core.now(), 0.001), LONGEST_WAIT_S)

    def __translate(self, message: dict[str, Any]) -> Message:
        """Converts the two messages that the library still creates itself."""
        if message["type"] == "request_vote":
            return self.elections.request(message)
        if message["type"] == "timeout_now":
            return TimeoutNow(message["term"])
        raise AssertionError(f"the library must not form {message['type']}")

    def __state_changed(self, old: int, new: int) -> None:
        """Ends the leader's duties when the library makes this member step down."""
        leader = 2  # the library's number for that role
        if old == leader and new != leader:
            self.core.report("consensus.stopped_leading", term=self.core.term)
            self.leading.end()
            self.reads.stopped_leading()
            self.proposals.stopped_leading()

    # Overridden library methods.

    def _SyncObj__onMessageReceived(self, node: Node, message: Message) -> None:  # noqa: N802
        """Accepts only typed messages, and checks their term (defects A, C, D, L, M, N)."""
        self.__dispatch.receive(node.id, message)

    def _SyncObj__sendAppendEntries(self) -> None:  # noqa: N802
        """Sends the leader's heartbeat.

        The original resends the whole tail after a mismatch, and pickles large entries (defects C, N).
        """
        self.leading.heartbeat()

    def _checkCommandsToApply(self) -> None:  # noqa: N802
        """Appends the waiting proposals as leader, or forwards them as follower.

        Each keeps its deadline, and gets exactly one outcome (defect K).
        """
        if self.core.role is Role.LEADER:
            if not self.leading.transferring:
                self.__batcher.step(is_slow=self.timers.pause_s > 0)
            self.leading.replicate()
        else:
            self.proposals.forward()

    def _SyncObj__applyLogEntries(self) -> bool:  # noqa: N802
        """Applies committed entries.

        An exception stops the node, whereas the original retries for ever (defect O).
        """
        self.application.step()
        if self.proposals.ended and not self.proposals.any_queued and not self.core.journal.awaits_flush:
            # A majority holds the applied entries and nothing waits for this disk: callers can be answered now.
            self.__environment.answered(self)
        core = self.core
        if core.role is Role.LEADER and core.commit_index >= core.no_op_index:
            core.journal.newcomer.caught_up()
        return False

    def _SyncObj__tryLogCompaction(self) -> None:  # noqa: N802
        """Takes a snapshot if one is due.

        It is on disk before the log is trimmed, and needs neither fork nor pickle (defects B, H, P).
        """
        self.snapshots.step()

    def _SyncObj__onBecomeLeader(self) -> None:  # noqa: N802
        """Begins to lead: tracks each follower's progress (defect C), and continues the log's timestamps."""
        self.__batcher.begin(self.application.time_ms)
        super()._SyncObj__onBecomeLeader()
        self.changes.bootstrap()
        self.core.report("consensus.leading", term=self.core.term)
        self.leading.begin(self.elections.silent_leader)

    def _SyncObj__connectedToAnyone(self) -> bool:  # noqa: N802
        """Returns whether a pre-vote has succeeded.

        The library asks this just before it starts an election, so a member that was cut off cannot depose a
        working leader (defect M).
        """
        return self.elections.approved

    def _SyncObj__setCurrentTerm(self, term: int, voted_for: str | None) -> None:  # noqa: N802
        """Adopts a term, and forgets the votes that were counted in the previous one (defect L)."""
        super()._SyncObj__setCurrentTerm(term, voted_for)
        self.elections.term_changed(voted_for)

    def _SyncObj__generateRaftTimeout(self) -> float:  # noqa: N802
        """Draws an election timeout from the environment's generator, so that a simulation can be replayed."""
        configuration = self.conf
        rng = self.__environment.rng
        return rng.uniform(configuration.raftMinTimeout, configuration.raftMaxTimeout)

    def _applyCommand(self, command: Any, callback: Any, commandType: Any = None) -> None:  # noqa: N802, N803
        """Disables the library's own way to propose, which pickles commands and membership changes (defects E,
        N)."""
        raise NotImplementedError("propose through Proposals")
