"""`SyncObjReplica`: the `Replica` of a real node, for use from an asyncio event loop.

The engine runs on its own thread (`tick_thread`). This module turns calls into futures of the caller's loop. If
the engine does not end a call in time, for example because its thread is blocked on a disk, this module ends it:
no caller waits longer than its timeout.
"""

import asyncio
from collections.abc import Callable, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

import structlog

from qkms_node.consensus.loop_watch import LoopWatch
from qkms_node.consensus.model.change_rules import Change
from qkms_node.consensus.model.configuration import Configuration
from qkms_node.consensus.model.entries import decode_configuration
from qkms_node.consensus.model.fence import Fence
from qkms_node.consensus.model.messages import Note
from qkms_node.consensus.model.replica import (
    NoQuorum,
    NotCommitted,
    NoteListener,
    OutcomeUnknown,
    ReplicaStatus,
    Role,
    StateMachine,
)
from qkms_node.consensus.model.settings import Limits, LinkEncryption, Timing, Tls
from qkms_node.consensus.net.peer_keys import PeerKeys
from qkms_node.consensus.raft.core import Core
from qkms_node.consensus.raft.proposals import Proposal
from qkms_node.consensus.raft.raft import Raft
from qkms_node.consensus.raft.reads import Waiter
from qkms_node.consensus.raft.round_trips import LONGEST_S
from qkms_node.consensus.raft.witnesses import IsReport
from qkms_node.consensus.tick_thread import TickThread
from qkms_node.consensus.ticker import Member
from qkms_node.shared_work import wait_shared

__all__ = ["Limits", "LinkEncryption", "SyncObjReplica", "Timing", "Tls"]

_MARGIN_S = 0.05  # the engine ends a proposal this much before the caller's timeout
_HAND_OVER_S = 1.0
_JOIN_S = 15.0

STATUS_S = 0.001
"""Every call reads the status, so one is kept this long. It has the staleness of the end of that time."""


class SyncObjReplica:
    """One member of the cluster.

    `members` maps ids to the host:port that peers dial: the voters that bootstrap the cluster, including this one.
    A `joining` member waits to be admitted instead, and `members` lists the nodes that may admit it. Once the log
    contains a configuration, the log decides and `members` is ignored. `dial` overrides the address at which
    this member dials some peers (id -> host:port), for example through a proxy. `keys` supplies the QKD keys
    that encrypt the traffic between members inside TLS, as set by `encryption`. `remembered`: members that this
    one knew before it lost its log. For these and `may_bootstrap`, see `raft.bootstrap`. `witnesses`: those
    that it knows of without a log. `is_report`: see `raft.witnesses`.

    `cluster_id` keeps clusters that share a CA apart, on the wire and on disk. `data_dir` holds the journal and
    snapshots and belongs to one process at a time.
    """

    def __init__(
        self,
        node_id: str,
        members: Mapping[str, str],
        listen: str,
        tls: Tls,
        data_dir: Path,
        state_machine: StateMachine,
        timing: Timing | None = None,
        limits: Limits | None = None,
        cluster_id: str = "qkms",
        *,
        joining: bool = False,
        dial: Mapping[str, str] | None = None,
        keys: PeerKeys | None = None,
        encryption: LinkEncryption | None = None,
        remembered: Mapping[str, str] | None = None,
        may_bootstrap: bool = True,
        witnesses: frozenset[str] = frozenset(),
        is_report: IsReport = lambda _witness, _command: False,
    ) -> None:
        if node_id not in members and not joining:
            raise ValueError(f"{node_id} is not one of the members ({', '.join(sorted(members))})")
        log = structlog.get_logger(__name__)

        def report(event: str, **fields: Any) -> None:
            level = log.error if event in ("consensus.fatal", "consensus.event_loop_stalled") else log.info
            level(event, node=node_id, **fields)

        timing = timing or Timing()
        watch = LoopWatch(self._post, timing)
        self._member = Member(
            node_id,
            cluster_id,
            dict(members),
            listen,
            tls,
            Path(data_dir),
            state_machine,
            timing,
            limits or Limits(),
            report,
            joining,
            dial or {},
            keys,
            encryption or LinkEncryption(),
            remembered or {},
            may_bootstrap,
            self._noted,
            lambda: self.exempt,
            lambda: watch.step(Core.now()),
            witnesses,
            is_report,
        )
        self.exempt: frozenset[str] = frozenset()
        self._note_listener: NoteListener | None = None
        self._no_successors: frozenset[str] = frozenset()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._thread: TickThread | None = None
        self._status: tuple[object, float, ReplicaStatus | None] = None, 0.0, None
        self._fatal: asyncio.Future[BaseException] | None = None
        self._running = False

    async def start(self) -> None:
        """Loads journal and snapshot, binds the listener and starts the engine.

        Raises OSError (address), TlsFilesError, JournalDamaged, SnapshotDamaged, DataDirInUse,
        DiskFault.
        """
        self._loop = loop = asyncio.get_running_loop()
        self._fatal = loop.create_future()
        started: asyncio.Future[None] = loop.create_future()

        def report_started(error: BaseException | None) -> None:
            loop.call_soon_threadsafe(_finish, started, None, error)

        self._thread = TickThread(self._member, report_started, self._ended, self._stopped)
        self._thread.start()
        await started
        self._running = True

    async def stop(self) -> None:
        """Hands over leadership, ends all calls and closes the files, within a few seconds."""
        thread = self._thread
        loop = self._loop
        if thread is None or loop is None:
            return
        if (
            self._running
            and (view := thread.ticker.view).role is Role.LEADER
            and view.connected - self._no_successors
        ):
            await self.transfer_leadership(None, _HAND_OVER_S)
        self._running = False
        thread.request_stop()
        await loop.run_in_executor(None, thread.join, _JOIN_S)

    async def wait_fatal(self) -> BaseException:
        """Returns the fault that stopped the engine; the node must then exit."""
        assert self._fatal is not None, "start the replica first"
        return await wait_shared(self._fatal)

    async def propose(self, command: bytes, timeout_s: float) -> bytes:
        """Returns the answer of `apply` once the command is committed and applied here. See Replica.propose."""
        return await self._propose(command, None, timeout_s)

    async def change_members(self, change: Change, timeout_s: float) -> Configuration:
        """Returns the configuration once the change is committed and applied here. See Replica.change_members."""
        placed = decode_configuration((await self._propose(b"", change, timeout_s), 0, 0))
        assert placed is not None
        return placed.configuration

    async def _propose(self, command: bytes, change: Change | None, timeout_s: float) -> bytes:
        if not self._running:
            raise NotCommitted("this node is not running")
        assert self._thread is not None
        assert self._loop is not None
        future: asyncio.Future[bytes] = self._loop.create_future()
        deadline = Core.now() + timeout_s - min(_MARGIN_S, timeout_s / 10)
        timer = self._loop.call_later(
            timeout_s, _finish, future, None, OutcomeUnknown("this node's consensus engine did not answer in time")
        )
        self._thread.submit(Proposal(command, deadline, future, change))
        try:
            return await future
        finally:
            timer.cancel()

    async def read_barrier(self, timeout_s: float) -> int:
        """Returns an applied index that covers every earlier acknowledged write. See Replica.read_barrier."""
        if not self._running:
            raise NoQuorum("this node is not running")
        assert self._thread is not None
        assert self._loop is not None
        future: asyncio.Future[int] = self._loop.create_future()
        timer = self._loop.call_later(
            timeout_s, _finish, future, None, NoQuorum("no majority confirmed the leader in time")
        )
        self._thread.submit(Waiter(Core.now() + timeout_s, future))
        try:
            return await future
        finally:
            timer.cancel()

    async def transfer_leadership(self, target: str | None, timeout_s: float) -> bool:
        """As the leader, hands leadership to `target`, or to the most complete follower.

        Returns True when this node no longer leads. New proposals wait during the transfer. If nobody can take
        over within `timeout_s` and the two round trips that a transfer takes, this node remains the leader.
        """
        assert self._thread is not None
        thread = self._thread
        round_trip_s = min(max(thread.ticker.view.round_trips_s.values(), default=0.0), LONGEST_S)
        deadline = Core.now() + timeout_s + 2 * round_trip_s

        def begin(raft: Raft) -> None:
            raft.leading.transfer(target, deadline)

        thread.submit(begin)
        while thread.is_alive() and Core.now() < deadline:
            if thread.ticker.view.role is not Role.LEADER:
                return True
            await asyncio.sleep(0.01)
        return thread.ticker.view.role is not Role.LEADER

    def exclude_successors(self, ids: frozenset[str]) -> None:
        """See Replica.exclude_successors."""

        def exclude(raft: Raft) -> None:
            raft.core.no_successors = ids

        if self._running and ids != self._no_successors:
            assert self._thread is not None
            self._no_successors = ids
            self._thread.submit(exclude)

    def request_snapshot(self, index: int) -> None:
        """Starts a snapshot, unless the newest one covers the applied entry `index`."""
        if self._running:
            assert self._thread is not None
            self._thread.submit(lambda raft: raft.snapshots.request(index))

    def trust_witness(self, witness: str) -> None:
        """See Replica.trust_witness."""
        if self._running:
            assert self._thread is not None
            self._thread.submit(lambda raft: raft.witnesses.trust(witness))

    def exempt_from_link_keys(self, peers: frozenset[str]) -> None:
        """See Replica.exempt_from_link_keys. The engine's thread reads them before each tick."""
        self.exempt = peers

    def send_note(self, peer: str, data: bytes) -> None:
        """See Replica.send_note."""
        if self._running:
            assert self._thread is not None
            self._thread.submit(lambda raft: raft.core.send(peer, Note(data)))

    def listen_for_notes(self, listener: NoteListener) -> None:
        """See Replica.listen_for_notes."""
        self._note_listener = listener

    def set_fence(self, fence: Fence) -> None:
        """See Replica.set_fence."""
        self._member = replace(self._member, fence=fence)

    def status(self) -> ReplicaStatus:
        """The state of consensus on this node after its last tick; never blocks."""
        assert self._thread is not None, "start the replica first"
        view = self._thread.ticker.view
        now = Core.now()
        known_view, known_until, status = self._status
        if view is known_view and now <= known_until and status is not None:
            return status
        until = now + STATUS_S
        status = ReplicaStatus(
            role=view.role,
            term=view.term,
            leader_id=view.leader_id,
            commit_index=view.commit_index,
            applied_index=view.applied_index,
            staleness_s=None if view.fresh_since is None else max(0.0, until - view.fresh_since),
            connected=view.connected,
            configuration=view.configuration,
            held=view.held,
            encrypted=view.encrypted,
            clock_problem=view.clock_problem,
            versions=view.versions,
            may_vote=view.may_vote,
            disk_problem=view.disk_problem,
            free_bytes=view.free_bytes,
            clock_error_ms=view.clock_error_ms,
            tls_groups=view.tls_groups,
            round_trips_s=view.round_trips_s,
            unfit=view.unfit,
            silent=view.silent,
            witnesses=view.witnesses,
            witness_ahead=view.witness_ahead,
        )
        self._status = view, until, status
        return status

    # Called on the engine's thread.

    def _post(self, callback: Callable[[], None]) -> None:
        assert self._loop is not None
        if not self._loop.is_closed():
            self._loop.call_soon_threadsafe(callback)

    def _ended(self, ended: list[Proposal | Waiter]) -> None:
        assert self._loop is not None
        if not self._loop.is_closed():
            self._loop.call_soon_threadsafe(_hand_back, ended)

    def _noted(self, peer: str, data: bytes | None) -> None:
        assert self._loop is not None
        if self._note_listener is not None and not self._loop.is_closed():
            self._loop.call_soon_threadsafe(self._note_listener, peer, data)

    def _stopped(self, fault: BaseException | None) -> None:
        assert self._loop is not None
        self._running = False
        if fault is not None and not self._loop.is_closed():
            self._loop.call_soon_threadsafe(_finish, self._fatal, fault, None)


def _hand_back(ended: list[Proposal | Waiter]) -> None:
    for item in ended:
        result = item.result
        if isinstance(result, Exception):
            _finish(item.ticket, None, result)
        else:
            _finish(item.ticket, result, None)


def _finish(future: Any, result: Any, error: BaseException | None) -> None:
    """Completes a future, unless its caller has given up."""
    if future.done():
        return
    if error is not None:
        future.set_exception(error)
    else:
        future.set_result(result)
