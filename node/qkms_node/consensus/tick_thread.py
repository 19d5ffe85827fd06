"""The thread that runs one member: engine, network and incoming calls.

Each round takes in messages and calls, runs one engine tick (which flushes before anything is sent), returns
finished calls to their callers, and then waits for the network or the next timer. Any exception in a round is
fatal: the thread reports it, ends all calls and stops.
"""

import os
import queue
import random
import threading
import time
from collections import deque
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple, TypeVar

from qkms_node.consensus.journal.journal import DurableJournal
from qkms_node.consensus.model.configuration import NOBODY, Configuration
from qkms_node.consensus.model.files import DiskFault, lock_data_dir
from qkms_node.consensus.model.messages import Message
from qkms_node.consensus.model.replica import Role, StateMachine
from qkms_node.consensus.model.settings import Limits, LinkEncryption, Timing, Tls
from qkms_node.consensus.net.mesh import Mesh
from qkms_node.consensus.net.peer_keys import PeerKeys
from qkms_node.consensus.raft.core import Report
from qkms_node.consensus.raft.proposals import Proposal
from qkms_node.consensus.raft.raft import Environment, Raft
from qkms_node.consensus.raft.reads import Waiter
from qkms_node.consensus.raft.snapshots import Pause
from qkms_node.consensus.snapshot.snapshot_store import SnapshotStore

WORKER_STOP_S = 5.0
WORK_S = PAUSE_S = 0.0005  # the worker alternates between working and sleeping

T = TypeVar("T")


class WorkAbandoned(Exception):
    """Ends a background job when the member stops; none of its output was in use."""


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


Ended = Callable[[list[Proposal | Waiter]], None]


class TickThread(threading.Thread):
    """Calls `started` with the load error or None. `ended` and `stopped` are called on this thread."""

    def __init__(
        self,
        member: Member,
        started: Callable[[BaseException | None], None],
        ended: Ended,
        stopped: Callable[[BaseException | None], None],
    ) -> None:
        super().__init__(name=f"qkms-raft-{member.node_id}", daemon=True)
        self._member = member
        self._on_started = started
        self._on_ended = ended
        self._on_stopped = stopped
        self._inbox: deque[Proposal | Waiter | Callable[[Raft], None]] = deque()
        self._mesh: Mesh | None = None
        self._stopping = False
        self._worker = threading.Thread(target=self._work, name="qkms-snapshots", daemon=True)
        self._jobs: queue.SimpleQueue[Callable[[], None] | None] = queue.SimpleQueue()
        self._rested = 0.0  # when the worker last slept
        self.view = View()

    # Callable from any thread.

    def submit(self, item: Proposal | Waiter | Callable[[Raft], None]) -> None:
        """Queues a call; its result is delivered through `ended`."""
        self._inbox.append(item)
        self.wake()

    def request_stop(self) -> None:
        """Stops the thread after the current round."""
        self._stopping = True
        self.wake()

    def wake(self) -> None:
        """Ends the current wait."""
        mesh = self._mesh
        if mesh is not None:
            mesh.wake()

    # On this thread.

    def run(self) -> None:
        """Runs the member until it is stopped or fails."""
        member = self._member
        lock: int | None = None
        try:
            lock = lock_data_dir(member.data_dir)
            self._mesh = mesh = Mesh(
                member.node_id,
                member.cluster_id,
                member.tls,
                member.timing,
                member.limits,
                member.report,
                member.dial,
                member.keys,
                member.encryption,
            )
            raft = self._load(mesh)
            mesh.bind(member.listen)
        except BaseException as error:  # raised by `SyncObjReplica.start`
            self._release(lock)
            self._on_started(error)
            return
        mesh.attach(_Events(raft))
        self._on_started(None)
        fault = self._live(raft, mesh)
        try:
            self._end(raft, fault)
        except Exception as error:  # for example from the disk that caused the fault
            fault = fault or error
        self._release(lock)
        self._on_stopped(fault)

    def _load(self, mesh: Mesh) -> Raft:
        member = self._member
        journal = DurableJournal(
            member.data_dir / "journal", member.cluster_id, member.node_id, member.limits.segment_bytes
        )
        if journal.torn_bytes:
            member.report("consensus.torn_tail_cut", bytes=journal.torn_bytes)
        store = SnapshotStore(member.data_dir / "snapshots", member.cluster_id)
        rng = random.Random()  # noqa: S311  # only spreads elections in time
        environment = Environment(mesh, self._in_background, member.report, rng, answered=self._answer)
        return Raft(
            member.node_id,
            member.members,
            member.cluster_id,
            journal,
            store,
            member.machine,
            member.timing,
            member.limits,
            environment,
            joining=member.joining,
            remembered=member.remembered,
        )

    def _live(self, raft: Raft, mesh: Mesh) -> BaseException | None:
        try:
            while not self._stopping:
                self._take_calls(raft)
                wait = raft.tick()
                self._answer(raft)
                mesh.poll(wait)
        except Exception as error:  # any fault stops the node; nothing is retried
            code = getattr(error, "code", type(error).__name__)
            self._member.report("consensus.fatal", code=code, problem=str(error), exc_info=error)
            return error
        return None

    def _take_calls(self, raft: Raft) -> None:
        for _ in range(len(self._inbox)):
            item = self._inbox.popleft()
            if isinstance(item, Proposal):
                raft.propose(item)
            elif isinstance(item, Waiter):
                raft.reads.add(item)
            else:
                item(raft)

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
            self._mesh.encrypted_peers if self._mesh is not None else frozenset(),
            raft.clocks.problem,
            self._mesh.versions if self._mesh is not None else {},
            not core.journal.newcomer.active,
            raft.disk_space.problem,
            raft.disk_space.free,
            raft.clocks.error_ms,
            self._mesh.groups if self._mesh is not None else {},
        )

    def _end(self, raft: Raft, fault: BaseException | None) -> None:
        self._take_calls(raft)
        raft.proposals.end_all()
        raft.reads.end_all()
        if fault is None:
            with suppress(DiskFault):  # unflushed data was never acknowledged
                raft.core.journal.flush()
        if self._worker.is_alive():
            self._jobs.put(None)
            self._worker.join(WORKER_STOP_S)
        raft.destroy()
        self._give_back(raft)

    def _release(self, lock: int | None) -> None:
        mesh, self._mesh = self._mesh, None
        if mesh is not None:
            mesh.close()
        if lock is not None:
            os.close(lock)

    def _in_background(self, work: Callable[[Pause], T], done: Callable[[T | BaseException], None]) -> None:
        def job() -> None:
            result: T | BaseException
            try:
                result = work(self._pause)
            except Exception as error:  # re-raised on the engine's thread
                result = error
            self.submit(lambda _: done(result))

        if not self._worker.is_alive():
            self._worker.start()
        self._jobs.put(job)

    def _work(self) -> None:
        while (job := self._jobs.get()) is not None:
            job()

    def _pause(self) -> None:
        if self._stopping:
            raise WorkAbandoned("the member stops")
        if time.monotonic() - self._rested >= WORK_S:
            time.sleep(PAUSE_S)
            self._rested = time.monotonic()


class _Events:
    """Passes network events to the engine."""

    def __init__(self, raft: Raft) -> None:
        self._raft = raft

    def on_connected(self, peer: str) -> None:
        self._raft.peer_connected(peer)

    def on_disconnected(self, peer: str) -> None:
        self._raft.peer_disconnected(peer)

    def on_unknown(self, peer: str) -> None:
        self._raft.bootstrap.note_unknown(peer)

    def on_message(self, peer: str, message: Message) -> None:
        self._raft.receive(peer, message)
