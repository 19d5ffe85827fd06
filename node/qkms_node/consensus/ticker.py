"""One member's engine, run in steps: it takes in calls, ticks, and returns finished calls to their callers.

It has no thread and opens no socket. `tick_thread` runs it in a node, and simulations run it in virtual time.
"""

import random
from collections import deque
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple, Protocol

from qkms_node.consensus.journal.journal import DurableJournal
from qkms_node.consensus.model.configuration import NOBODY, Configuration
from qkms_node.consensus.model.entries import decode_batch
from qkms_node.consensus.model.fence import Fence, LoggedCommand, Visit
from qkms_node.consensus.model.files import DiskFault
from qkms_node.consensus.model.messages import Claim, Message, Note
from qkms_node.consensus.model.replica import NoQuorum, NoteListener, Role, StateMachine
from qkms_node.consensus.model.settings import Limits, LinkEncryption, Timing, Tls
from qkms_node.consensus.net.peer_keys import PeerKeys
from qkms_node.consensus.raft.core import Report
from qkms_node.consensus.raft.outbox import Network
from qkms_node.consensus.raft.proposals import Proposal
from qkms_node.consensus.raft.raft import Environment, Raft
from qkms_node.consensus.raft.reads import Waiter
from qkms_node.consensus.raft.snapshots import Background
from qkms_node.consensus.raft.witnesses import IsReport
from qkms_node.consensus.snapshot.snapshot_store import SnapshotStore


@dataclass(frozen=True)
class Member:
    """Everything needed to run a member. `members`: id -> host:port, see `SyncObjReplica`."""

    node_id: str
    cluster_id: str
    members: dict[str, str]
    listen: str
    tls: Tls
    data_dir: Path
    machine: StateMachine
    timing: Timing
    limits: Limits
    report: Report
    joining: bool = False
    dial: Mapping[str, str] = field(default_factory=dict)
    keys: PeerKeys | None = None
    encryption: LinkEncryption = field(default_factory=LinkEncryption)
    remembered: Mapping[str, str] = field(default_factory=dict)
    may_bootstrap: bool = True
    on_note: NoteListener = lambda _peer, _data: None
    get_exempt: Callable[[], frozenset[str]] = frozenset
    is_stalled: Callable[[], bool] = lambda: False  # whether the node's event loop hangs
    witnesses: frozenset[str] = frozenset()
    is_report: IsReport = lambda _witness, _command: False
    fence: Fence = field(default_factory=Fence)


HALTED_STEP_S = 0.2
QUORUM_S = 5.0
"""A member counts as having a quorum for this long after its last read barrier."""


class View(NamedTuple):
    """State of the engine after its last tick. `fresh_since` is a time on the engine's clock."""

    role: Role = Role.FOLLOWER
    term: int = 0
    leader_id: str | None = None
    commit_index: int = 0
    applied_index: int = 0
    connected: frozenset[str] = frozenset()
    fresh_since: float | None = None
    configuration: Configuration = NOBODY
    held: Mapping[str, int] = {}
    encrypted: frozenset[str] = frozenset()
    clock_problem: str = ""
    versions: Mapping[str, int] = {}
    may_vote: bool = True
    disk_problem: str = ""
    free_bytes: int = 0
    clock_error_ms: int = 0
    tls_groups: Mapping[str, str] = {}
    round_trips_s: Mapping[str, float] = {}
    unfit: frozenset[str] = frozenset()
    silent: frozenset[str] = frozenset()
    witnesses: frozenset[str] = frozenset()
    witness_ahead: str = ""
    own_pause_s: float = 0.0
    longest_pause_s: float = 0.0


Ended = Callable[[list[Proposal | Waiter]], None]


Submitted = Proposal | Waiter | Callable[[Raft], None]


class Routes(Network, Protocol):
    """The network, and what the view reports of it (`net.mesh.Mesh`)."""

    @property
    def encrypted_peers(self) -> frozenset[str]: ...
    @property
    def versions(self) -> Mapping[str, int]: ...
    @property
    def groups(self) -> Mapping[str, str]: ...

    def halt(self, survivor: str | None) -> None: ...


class Ticker:
    """Loads journal and snapshot when it is created. Other threads may read `view` and `syncs`, and append to
    `inbox`.
    """

    def __init__(self, member: Member, routes: Routes, background: Background, ended: Ended) -> None:
        self._member = member
        self._routes = routes
        self._on_ended = ended
        self.inbox: deque[Submitted] = deque()
        self.view = View()
        self._is_halted = False
        journal = DurableJournal(
            member.data_dir / "journal", member.cluster_id, member.node_id, member.limits.segment_bytes
        )
        self.syncs = journal.syncs
        if journal.torn_bytes:
            member.report("consensus.torn_tail_cut", bytes=journal.torn_bytes)
        rng = random.Random()  # noqa: S311  # only spreads elections in time
        self._raft = Raft(
            member.node_id,
            member.members,
            member.cluster_id,
            journal,
            SnapshotStore(member.data_dir / "snapshots", member.cluster_id),
            member.machine,
            member.timing,
            member.limits,
            Environment(routes, background, member.report, rng, answered=self._answer, is_report=member.is_report),
            joining=member.joining,
            remembered=member.remembered,
            may_bootstrap=member.may_bootstrap,
            witnesses=member.witnesses,
        )

    def step(self) -> float:
        """Runs one tick, which flushes before anything is sent. Returns the seconds until the next is due."""
        self._follow_fence()
        self._take_calls()
        wait = HALTED_STEP_S if self._is_halted else self._raft.tick()
        self._answer(self._raft)
        return wait

    def _follow_fence(self) -> None:
        """Halts the engine when the fence gets a claim, and resumes it when the claim is gone.

        A halted engine is simply not ticked. For Raft, that is as safe as a paused process.
        """
        fence = self._member.fence
        raft = self._raft
        claim = fence.claim
        if self._is_halted == (claim is not None):
            return
        self._is_halted = claim is not None
        self._routes.halt(claim.survivor if claim else None)
        if self._is_halted:
            raft.proposals.end_all()
            raft.reads.end_all()
            unapplied = (entry for entry in raft.core.journal[1:] if entry[1] > raft.core.applied_index)
            batches = ((entry[1], batch) for entry in unapplied if (batch := decode_batch(entry)) is not None)
            fence.keep_tail([LoggedCommand(index, ms, one) for index, (ms, batch) in batches for one in batch])

    def note_stall(self, is_stalled: bool) -> None:
        """Tells the engine whether the node's event loop hangs."""
        core = self._raft.core
        if is_stalled != core.is_stalled:
            core.is_stalled = is_stalled
            core.report("consensus.event_loop_stalled" if is_stalled else "consensus.event_loop_resumed")

    def report_fatal(self, error: Exception) -> None:
        """Logs an exception of a step. Any is fatal: nothing is retried."""
        code = getattr(error, "code", type(error).__name__)
        self._member.report("consensus.fatal", code=code, problem=str(error), exc_info=error)

    def end(self, fault: BaseException | None, stop_background: Callable[[], None]) -> None:
        """Ends all calls and closes the files."""
        raft = self._raft
        self._take_calls()
        raft.proposals.end_all()
        raft.reads.end_all()
        if fault is None:
            with suppress(DiskFault):  # unflushed data was never acknowledged
                raft.core.journal.flush()
        stop_background()
        raft.destroy()
        self._give_back(raft)

    # Called by the network.

    def on_connected(self, peer: str) -> None:
        self._raft.peer_connected(peer)
        self._member.on_note(peer, None)

    def on_disconnected(self, peer: str) -> None:
        self._raft.peer_disconnected(peer)
        self._member.on_note(peer, None)

    def on_unknown(self, peer: str) -> None:
        self._raft.bootstrap.note_unknown(peer)

    def on_visit(self, visit: Visit) -> Claim | None:
        return self._member.fence.answer(visit)

    def on_claim(self, peer: str, claim: Claim) -> None:
        core = self._raft.core
        fresh_since = self._raft.reads.fresh_since
        # A member that is catching up passes through the states of earlier histories.
        if not core.journal.newcomer.active and peer not in core.witnesses:
            has_quorum = fresh_since is not None and core.now() - fresh_since < QUORUM_S
            self._member.fence.hear(peer, claim, has_quorum=has_quorum)

    def on_message(self, peer: str, message: Message) -> None:
        if not isinstance(message, Note):
            self._raft.receive(peer, message)
        elif peer not in self._raft.core.witnesses:  # notes are about roots and links, and it has neither
            self._member.on_note(peer, message.data)

    def _take_calls(self) -> None:
        for _ in range(len(self.inbox)):
            item = self.inbox.popleft()
            if self._is_halted and isinstance(item, Proposal | Waiter):
                item.result = NoQuorum("a later history has superseded that of this node")
                self._on_ended([item])
            elif isinstance(item, Proposal):
                self._raft.propose(item)
            elif isinstance(item, Waiter):
                self._raft.reads.add(item)
            else:
                item(self._raft)

    def _answer(self, raft: Raft) -> None:
        self._publish(raft)  # first, so that callers see a status that includes their result
        self._give_back(raft)

    def _give_back(self, raft: Raft) -> None:
        if raft.proposals.ended or raft.reads.ended:
            ended: list[Proposal | Waiter] = [*raft.proposals.ended, *raft.reads.ended]
            raft.proposals.ended.clear()
            raft.reads.ended.clear()
            self._on_ended(ended)

    def _publish(self, raft: Raft) -> None:
        core = raft.core
        if self._is_halted:
            self.view = View(
                term=core.term,
                commit_index=core.commit_index,
                applied_index=core.applied_index,
                configuration=core.members.configuration,
                free_bytes=raft.disk_space.free,
                witnesses=core.witnesses,
            )
            return
        self.view = View(
            core.role,
            core.term,
            core.leader,
            core.commit_index,
            core.applied_index,
            core.connected,
            raft.reads.fresh_since,
            core.members.configuration,
            raft.leading.held(),
            self._routes.encrypted_peers,
            raft.clocks.problem,
            self._routes.versions,
            not core.journal.newcomer.active,
            raft.disk_space.problem,
            raft.disk_space.free,
            raft.clocks.error_ms,
            self._routes.groups,
            raft.round_trips.seconds,
            core.connected & (raft.disk_space.short_peers | raft.clocks.wrong_peers),
            raft.round_trips.silent,
            core.witnesses,
            raft.witnesses.ahead,
            raft.pauses.own_s,
            raft.timers.request_pause_s,
        )
