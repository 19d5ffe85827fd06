"""Confirms a session: both ends exchange key confirmation tags and proofs of identity, within a time limit.

A session that was closed after both ends had sent their tags is established: the peer was just faster. The state
of the agreement stays in the PendingSession, so that a retried call also recognises this.
"""

from dataclasses import dataclass

from qkms.crypto import session as schedule
from qkms.crypto.session import TAG_BYTES, Party
from qkms.v1 import session_pb2 as pb
from qkms_client.errors import (
    SessionNotAuthenticated,
    SessionNotEstablished,
    SessionRejected,
)
from qkms_client.flows.sessions.authentication import Authenticator, runs_older_release
from qkms_client.transport.calls.call import SharedState, call
from qkms_client.transport.flow import Flow, Pause
from qkms_client.types import SessionState
from qkms_client.types.pending import Agreed, PendingSession

FIRST_POLL_S = 0.05
MAX_POLL_S = 0.5


@dataclass
class Clock:
    """The remaining time of a flow; `poll` and `_update_clock` update `now`."""

    deadline: float
    now: float
    interval: float = FIRST_POLL_S

    @property
    def left(self) -> float:
        """Seconds."""
        return self.deadline - self.now


def start(timeout: float) -> Flow[Clock]:
    """Starts a clock that expires after `timeout` seconds."""
    now = (yield Pause(0)).time
    return Clock(now + timeout, now)


def read(shared: SharedState, pending: PendingSession, clock: Clock) -> Flow[pb.JoinSessionResponse]:
    """Returns the session and this end's psk. Raises SessionNotEstablished if the session ended too early."""
    request = pb.JoinSessionRequest(name=f"sessions/{pending.session_id}")
    response = yield from call(shared, request, pb.JoinSessionResponse, timeout=clock.left)
    yield from _update_clock(clock)
    session = response.session
    closed = session.state == SessionState.CLOSED.value
    if closed and pending.agreed is not None and session.initiator_tag and session.responder_tag:
        return response
    if closed or session.state == SessionState.EXPIRED.value:
        state = SessionState(session.state)
        raise SessionNotEstablished(f"session {pending.session_id} is {state}", metadata={"state": state.name})
    return response


def poll(clock: Clock, pending: PendingSession, why: str) -> Flow[None]:
    """Waits before the next poll. Raises SessionNotEstablished, which names what was missing, when the time is
    over.
    """
    clock.now = (yield Pause(min(clock.interval, max(clock.left, 0.0)))).time
    clock.interval = min(clock.interval * 2, MAX_POLL_S)
    if clock.left <= 0:
        raise SessionNotEstablished(f"session {pending.session_id} was not established in time: {why}")


def send_tag(
    shared: SharedState, clock: Clock, pending: PendingSession, agreed: Agreed, authenticator: Authenticator
) -> Flow[pb.Session]:
    """Records this end's tag, followed by its proof of identity if the peer supports that."""
    yield from _update_clock(clock)
    tag = schedule.confirm_tag(agreed.keys, agreed.party, agreed.th)
    if agreed.peer_signs:
        try:
            pending.proof = pending.proof or authenticator.prove(schedule.proven(agreed.party, agreed.th, tag))
            tag += pending.proof
        except SessionNotAuthenticated:
            if authenticator.required:
                raise
    return (
        yield from call(shared, _build_request(pending, tag), pb.ConfirmSessionResponse, timeout=clock.left)
    ).session


def receive_tag(
    shared: SharedState,
    clock: Clock,
    pending: PendingSession,
    agreed: Agreed,
    authenticator: Authenticator,
    current: pb.Session,
) -> Flow[str]:
    """Waits for the peer's tag and checks it. Returns why the peer is not authenticated; empty if it is."""
    problem = "" if agreed.peer_signs else authenticator.unproven(runs_older_release(agreed.peer))
    peer = Party.RESPONDER if agreed.party is Party.INITIATOR else Party.INITIATOR
    clock.interval = FIRST_POLL_S
    while not (tag := current.responder_tag if peer is Party.RESPONDER else current.initiator_tag):
        yield from poll(clock, pending, "the peer has not confirmed its keys")
        current = (yield from read(shared, pending, clock)).session
    tag, proof = tag[:TAG_BYTES], tag[TAG_BYTES:]
    try:
        # Without the peer's tag an attacker in the middle, or a wrong psk, would show only as garbage later.
        schedule.check_tag(agreed.keys, peer, agreed.th, tag)
    except schedule.SessionRejected as error:
        raise SessionRejected(f"session {pending.session_id}: {error}") from error
    if problem:
        return problem
    if not proof:
        return authenticator.unproven(
            f"{agreed.peer} sent no signature: it cannot use its key, or there is a man in the middle"
        )
    try:
        authenticator.check(agreed.peer, schedule.proven(peer, agreed.th, tag), proof)
    except SessionNotAuthenticated as error:
        return authenticator.unproven(error.message)
    return ""


def _build_request(pending: PendingSession, tag: bytes) -> pb.ConfirmSessionRequest:
    return pb.ConfirmSessionRequest(
        request_id=pending.confirm_request_id, name=f"sessions/{pending.session_id}", tag=tag
    )


def _update_clock(clock: Clock) -> Flow[None]:
    clock.now = (yield Pause(0)).time
    if clock.left <= 0:
        raise SessionNotEstablished("the session was not established in time")
