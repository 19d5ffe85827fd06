"""Establishes a session: offer, answer, key derivation, and confirmation by both ends.

Nothing that the cluster relays is trusted: this end compares names, offer and grade with its request. Before
either end returns its keys, both prove over the whole transcript that they hold the same keys, and who they are.

The responder sends its tag first. The initiator sends its own only after it has accepted the responder's, so that
a rejected peer never considers the session established.
"""

import inspect
from collections.abc import Callable
from datetime import timedelta
from functools import partial
from uuid import UUID

from qkms.crypto import session as schedule
from qkms.crypto.kem import KemRejected
from qkms.crypto.session import Parameters, Party
from qkms.v1 import session_pb2 as pb
from qkms_client.codec import decode, mapping
from qkms_client.consistency import duration
from qkms_client.errors import SessionNotFound, SessionRejected
from qkms_client.flows.sessions import key_confirmation, relayed
from qkms_client.flows.sessions.authentication import Authenticator, runs_older_release
from qkms_client.transport.calls.call import SharedState, call
from qkms_client.transport.flow import Callback, Flow
from qkms_client.types import Grade, Session
from qkms_client.types.names import session_id as canonical
from qkms_client.types.pending import Agreed, PendingSession
from qkms_client.types.secret import EstablishedSession


def open_session(
    shared: SharedState,
    authenticator: Authenticator,
    own: str | None,
    responder: str,
    pending: PendingSession,
    required_grade: Grade | None,
    ttl: timedelta | None,
    announce: Callable[[str], object] | None,
    timeout: float,
) -> Flow[EstablishedSession]:
    """The initiator's part. Raises SessionNotEstablished, SessionRejected, other QkmsError."""
    clock = yield from key_confirmation.start(timeout)
    end = pending.initiator()
    request = pb.OpenSessionRequest(
        request_id=pending.request_id,
        session_id=pending.session_id,
        responder=responder,
        suite=pb.MLKEM768_X25519_SHA256,
        offer=relayed.offer_message(end.offer),
        ttl=None if ttl is None else duration(ttl),
    )
    request.required_grade = (required_grade or Grade.UNSPECIFIED).value  # type: ignore[assignment]
    yield from call(shared, request, pb.OpenSessionResponse, timeout=clock.left)
    if announce is not None:
        yield Callback(partial(_announce, announce, pending.session_id))
    while True:
        response = yield from key_confirmation.read(shared, pending, clock)
        session = response.session
        if response.psk or pending.agreed is not None:
            break
        yield from key_confirmation.poll(clock, pending, f"{responder} has not joined it")
    relayed.same("responder", session.responder, responder)
    if own is not None:
        relayed.same("initiator", session.initiator, own)
    if relayed.offer(session.offer) != end.offer:
        raise SessionRejected(f"session {pending.session_id} carries another offer than this end made")
    parameters = _parameters(session, pending, required_grade)
    if pending.agreed is None:
        answer = relayed.answer(session.answer)
        try:
            keys, th = end.finish(parameters, answer, response.psk)
        except (KemRejected, ValueError) as error:
            raise SessionRejected(f"session {pending.session_id}: {error}") from error
        pending.agreed = Agreed(Party.INITIATOR, parameters, keys, th, responder, schedule.signs(answer.nonce))
    problem = yield from key_confirmation.receive_tag(
        shared, clock, pending, pending.agreed, authenticator, session
    )
    yield from key_confirmation.send_tag(shared, clock, pending, pending.agreed, authenticator)
    return _established(pending, pending.agreed, session, problem)


def join_session(
    shared: SharedState,
    authenticator: Authenticator,
    own: str | None,
    pending: PendingSession,
    initiator: str,
    required_grade: Grade | None,
    timeout: float,
) -> Flow[EstablishedSession]:
    """The responder's part. Raises SessionNotEstablished, SessionRejected, other QkmsError."""
    clock = yield from key_confirmation.start(timeout)
    while True:
        try:
            session = (yield from key_confirmation.read(shared, pending, clock)).session
            break
        except SessionNotFound:
            yield from key_confirmation.poll(clock, pending, "it has not been offered to this principal")
    if initiator != "*":
        relayed.same("initiator", session.initiator, initiator)
    if own is not None:
        relayed.same("responder", session.responder, own)
    parameters = _parameters(session, pending, required_grade)
    offer = relayed.offer(session.offer)
    signs = schedule.signs(offer.nonce)
    if not signs:
        # Before it answers: the other end then knows at once that it is alone.
        authenticator.unproven(runs_older_release(session.initiator))
    try:
        end = pending.responder(offer)
    except KemRejected as error:
        raise SessionRejected(f"session {pending.session_id}: {error}") from error
    if pending.agreed is None:
        request = pb.JoinSessionRequest(
            request_id=pending.request_id,
            name=f"sessions/{pending.session_id}",
            answer=relayed.answer_message(end.answer),
        )
        response = yield from call(shared, request, pb.JoinSessionResponse, timeout=clock.left)
        try:
            keys, th = end.finish(parameters, response.psk)
        except ValueError as error:
            raise SessionRejected(f"session {pending.session_id}: {error}") from error
        pending.agreed = Agreed(Party.RESPONDER, parameters, keys, th, session.initiator, signs)
    confirmed = yield from key_confirmation.send_tag(shared, clock, pending, pending.agreed, authenticator)
    problem = yield from key_confirmation.receive_tag(
        shared, clock, pending, pending.agreed, authenticator, confirmed
    )
    return _established(pending, pending.agreed, session, problem)


def close_session(
    shared: SharedState, session: str | UUID, request_id: str, timeout: float | None
) -> Flow[Session]:
    """CloseSession."""
    request = pb.CloseSessionRequest(request_id=request_id, name=f"sessions/{canonical(session)}")
    response = yield from call(shared, request, pb.CloseSessionResponse, timeout=timeout)
    return decode.session(response.session, decode.header(response.header))


def get_session(shared: SharedState, session: str | UUID, timeout: float | None) -> Flow[Session]:
    """GetSession."""
    request = pb.GetSessionRequest(name=f"sessions/{canonical(session)}")
    response = yield from call(shared, request, pb.GetSessionResponse, timeout=timeout)
    return decode.session(response.session, decode.header(response.header))


def _parameters(session: pb.Session, pending: PendingSession, required_grade: Grade | None) -> Parameters:
    """Reads the session's parameters. A retry confirms the first call's transcript, so they must not change."""
    parameters = relayed.parameters(session, pending, required_grade)
    if pending.agreed is not None:
        first = pending.agreed.parameters
        relayed.same("initiator", parameters.initiator, first.initiator)
        relayed.same("responder", parameters.responder, first.responder)
        if parameters.epoch != first.epoch:
            raise SessionRejected(f"session {pending.session_id} is under another root epoch than was agreed on")
    return parameters


def _established(pending: PendingSession, agreed: Agreed, session: pb.Session, problem: str) -> EstablishedSession:
    return EstablishedSession(
        agreed.keys,
        session_id=pending.session_id,
        party=agreed.party,
        initiator=session.initiator,
        responder=session.responder,
        grade=Grade(session.grade),
        root_epoch=session.root_epoch,
        expire_time=mapping.time(session.expire_time),
        authentication_problem=problem,
    )


def _announce(announce: Callable[[str], object], session_id: str) -> object:
    """Returns only a coroutine to be awaited. A task runs by itself, and may wait until the peer has joined."""
    result = announce(session_id)
    return result if inspect.iscoroutine(result) else None
