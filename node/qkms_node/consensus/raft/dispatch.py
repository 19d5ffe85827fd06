"""Checks the term of each message and passes it to the part that handles it.

A higher term makes this node a follower without a known leader. Requests from a lower term are answered with the
current term, so that a deposed leader learns of it; other messages from a lower term are dropped.
Acknowledgements from an earlier term therefore never count (defect L of PySyncObj).

Terms never fall and have a limit, so one message raises the term by at most MAX_TERM_STEP. A member that is really
that far behind gets there in several steps.
"""

from typing import TYPE_CHECKING

from qkms_node.consensus.model.messages import (
    Append,
    AppendResponse,
    ChangeRequest,
    ChangeResponse,
    Clock,
    Commit,
    DiskStatus,
    Forward,
    ForwardResponse,
    KnownMembers,
    Message,
    Note,
    Pausing,
    Ping,
    Pong,
    PreVote,
    PreVoteResponse,
    Probe,
    ProbeResponse,
    ReadIndex,
    ReadIndexResponse,
    RequestVote,
    SnapshotChunk,
    SnapshotResponse,
    Started,
    TimeoutNow,
    TrustWitness,
    Vote,
)
from qkms_node.consensus.model.replica import Role
from qkms_node.consensus.raft.core import Core

if TYPE_CHECKING:
    from qkms_node.consensus.raft.raft import Raft

MAX_TERM_STEP = 2**32


class Dispatch:
    """Passes each message to its part of `engine`."""

    def __init__(self, core: Core, engine: Raft) -> None:
        self._core = core
        self._engine = engine

    def receive(self, peer: str, message: Message) -> None:
        """Handles one message of a member.

        The member may belong to a configuration that is not known here yet. The parts count votes and
        acknowledgements by the configuration they know.
        """
        core = self._core
        engine = self._engine
        if core.only_votes(peer) and not engine.witnesses.admit(peer, message):
            return
        if getattr(message, "term", 0) > core.term + MAX_TERM_STEP:
            if not isinstance(message, PreVote | RequestVote):
                core.set_term(core.term + MAX_TERM_STEP, None)
                core.follow(None)
            return
        match message:
            case Forward():
                engine.proposals.on_forward(peer, message)
            case ForwardResponse():
                engine.proposals.on_forward_answer(message)
            case ReadIndex():
                engine.reads.on_read_index(peer, message)
            case ReadIndexResponse():
                engine.reads.on_read_index_answer(message)
            case ChangeRequest():
                engine.changes.on_change_request(peer, message)
            case ChangeResponse():
                engine.changes.on_change_answer(message)
            case Clock():
                engine.clocks.heard(peer, message)
            case DiskStatus():
                engine.disk_space.heard(peer, message)
            case Pausing():
                engine.pauses.heard(peer, message)
            case Started():
                engine.elections.on_started(peer, message)
            case KnownMembers():
                engine.changes.on_known_members(peer, message)
            case PreVote():
                engine.elections.on_pre_vote(peer, message)
            case RequestVote():
                engine.elections.on_request_vote(peer, message)
            case Ping():
                core.send(peer, Pong())
            case Pong():
                engine.round_trips.on_pong(peer)
            case TrustWitness():
                engine.witnesses.on_trust(peer, message)
            case Note():
                pass  # for the node, not for Raft
            case _:
                self._receive_termed(peer, message)

    def _receive_termed(
        self,
        peer: str,
        message: Append
        | AppendResponse
        | Commit
        | SnapshotChunk
        | SnapshotResponse
        | PreVoteResponse
        | Vote
        | TimeoutNow
        | Probe
        | ProbeResponse,
    ) -> None:
        core = self._core
        engine = self._engine
        if message.term > core.term:
            core.set_term(message.term, None)
            core.follow(None)
        if message.term < core.term and not isinstance(message, PreVoteResponse):
            if isinstance(message, Append | SnapshotChunk | Probe):
                core.send(peer, AppendResponse(core.term, 0, False, core.last_index))
            return
        leads = core.role is Role.LEADER
        match message:
            case Append():
                engine.following.on_append(peer, message)
            case Commit():
                engine.following.on_commit(peer, message)
            case Probe():
                engine.following.on_probe(peer, message)
            case SnapshotChunk():
                engine.following.heard(peer)
                engine.snapshots.on_chunk(peer, message)
            case TimeoutNow():
                engine.elections.on_timeout_now(peer, message)
            case PreVoteResponse():
                engine.elections.on_pre_vote_answer(peer, message)
            case Vote():
                engine.elections.on_vote(peer, message)
            case AppendResponse() if leads:
                engine.leading.on_append_answer(peer, message)
            case SnapshotResponse() if leads:
                engine.leading.on_snapshot_answer(peer, message)
            case ProbeResponse() if leads:
                engine.reads.on_probe_answer(peer, message)
