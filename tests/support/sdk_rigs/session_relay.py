"""A session relay controlled by a test, honest or not, and session ends that take turns using it.

The relay plays the cluster's part in a session: it forwards public values and gives both ends a psk. There is no
IO, and the test controls the clock.
"""

import atexit
import random
import shutil
import tempfile
from collections.abc import Callable
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Any
from uuid import uuid4

from google.protobuf.message import Message

from qkms.crypto.session import TAG_BYTES
from qkms.pki.development import DevelopmentPki, Identity
from qkms.v1 import common_pb2
from qkms.v1 import session_pb2 as pb
from qkms_client import EstablishedSession, Grade, PendingSession
from qkms_client import errors as e
from qkms_client.flows.sessions.authentication import Authenticator
from qkms_client.flows.sessions.establishment import join_session, open_session
from qkms_client.profile import Profile
from qkms_client.transport.calls.call import SharedState
from qkms_client.transport.flow import Callback, Event, Flow, Pause, Send
from qkms_client.transport.members.node import Nodes
from qkms_client.transport.members.routing import Router
from qkms_client.transport.methods import RevisionToken

PAYMENTS = "spiffe://qkms.dev/service/payments"
LEDGER = "spiffe://qkms.dev/service/ledger"
Alter = Callable[[pb.Session, str], None]


def honest(_session: pb.Session, _caller: str) -> None:
    """Changes nothing."""


@dataclass
class Relay:
    """One session. `alter` changes the session shown to a caller; `psks`: for initiator and responder.

    `older_nodes`: nodes that accept tags like release c338fb7.
    """

    alter: Alter = honest
    psks: tuple[bytes, bytes] = (bytes(32), bytes(32))
    lost_answers: int = 0
    grade: Grade = Grade.QKD_PQC
    older_nodes: frozenset[str] = frozenset()
    session: pb.Session | None = None
    served: int = 0

    def serve(self, caller: str, request: Message, node: str = "node-1") -> Message:
        """Returns a node's answer to `caller`. Raises QkmsError as a client would see it."""
        head = common_pb2.ResponseHeader(revision=1)
        match request:
            case pb.OpenSessionRequest():
                answer: Message = pb.OpenSessionResponse(header=head, session=self._open(caller, request))
            case pb.JoinSessionRequest():
                session = self._join(caller, request)
                told = request.HasField("answer") or (session.HasField("answer") and session.state != pb.CLOSED)
                psk = self.psks[caller == session.responder] if told else b""
                answer = pb.JoinSessionResponse(header=head, session=self._shown(caller), psk=psk)
            case pb.ConfirmSessionRequest():
                if node in self.older_nodes and len(request.tag) != TAG_BYTES:
                    raise e.InvalidField(f"tag is {len(request.tag)} bytes, it must be 32")
                self._confirm(caller, request)
                answer = pb.ConfirmSessionResponse(header=head, session=self._shown(caller))
            case _:
                raise AssertionError(type(request))
        if self.lost_answers > 0:
            self.lost_answers -= 1
            raise e.Unavailable("lost")
        self.served += 1
        return answer

    def close(self) -> None:
        """Closes the session, as one of its ends could."""
        assert self.session is not None
        self.session.state = pb.CLOSED

    def _open(self, caller: str, request: pb.OpenSessionRequest) -> pb.Session:
        if self.session is None:
            self.session = pb.Session(
                name=f"sessions/{request.session_id}",
                state=pb.OFFERED,
                suite=request.suite,
                initiator=caller,
                responder=request.responder,
                grade=self.grade.value,
                root_epoch=2,
                qkd_key_ids=["a", "b"],
                offer=request.offer,
            )
        if self.session.offer != request.offer:
            raise e.SessionExists("another offer")
        return self._shown(caller)

    def _join(self, caller: str, request: pb.JoinSessionRequest) -> pb.Session:
        session = self.session
        if session is None or caller not in (session.initiator, session.responder):
            raise e.SessionNotFound("none")
        if request.HasField("answer"):
            if session.HasField("answer") and session.answer != request.answer:
                raise e.SessionStateConflict("answered")
            if session.state == pb.OFFERED:
                session.answer.CopyFrom(request.answer)
                session.state = pb.ANSWERED
        return session

    def _confirm(self, caller: str, request: pb.ConfirmSessionRequest) -> None:
        assert self.session is not None
        if caller == self.session.initiator:
            self.session.initiator_tag = request.tag
        else:
            self.session.responder_tag = request.tag

    def _shown(self, caller: str) -> pb.Session:
        assert self.session is not None
        shown = pb.Session()
        shown.CopyFrom(self.session)
        self.alter(shown, caller)
        return shown


class End:
    """The flow of one end, with its clock and result."""

    def __init__(self, principal: str, flow: Flow[EstablishedSession]) -> None:
        self.principal = principal
        self.now = 0.0
        self.result: EstablishedSession | None = None
        self.error: e.QkmsError | None = None
        self._flow = flow
        self._event: Event | None = None

    @property
    def over(self) -> bool:
        """True once the flow has ended."""
        return self.result is not None or self.error is not None

    def turn(self, relay: Relay) -> None:
        """Runs one step of the flow."""
        try:
            step: Any = next(self._flow) if self._event is None else self._flow.send(self._event)
        except StopIteration as done:
            self.result = done.value
            return
        except e.QkmsError as error:
            self.error = error
            return
        if isinstance(step, Pause):
            self.now += step.seconds
            self._event = Event(self.now)
            return
        if isinstance(step, Callback):
            step.function()
            self._event = Event(self.now)
            return
        assert isinstance(step, Send)
        self.now += 0.01
        try:
            self._event = Event(self.now, response=relay.serve(self.principal, step.request, step.endpoint))
        except e.QkmsError as error:
            self._event = Event(self.now, error=error)


@cache
def authority(name: str = "cluster") -> DevelopmentPki:
    """A CA that exists until the tests end."""
    folder = Path(tempfile.mkdtemp())
    atexit.register(shutil.rmtree, folder)
    return DevelopmentPki(folder, name)


def profile(service: str, ca: str = "cluster") -> Profile:
    """The profile of a service with a certificate of the CA `ca`."""
    material = authority(ca).issue(Identity("service", service))
    return Profile({"node-1": "127.0.0.1:1"}, material.ca, material.certificate, material.private_key)


def shared() -> SharedState:
    router = Router(Nodes(dict.fromkeys(["node-1", "node-2", "node-3"], "host:1")))
    return SharedState(router, RevisionToken(), random.Random(1), timeout=10.0, attempt_timeout=2.0)


def opening(
    pending: PendingSession, require_authentication: bool = False, by: Profile | None = None, **changes: Any
) -> End:
    options = {"required_grade": None, "ttl": None, "announce": None, "timeout": 30.0} | changes
    authenticator = Authenticator(by or profile("payments"), required=require_authentication)
    return End(PAYMENTS, open_session(shared(), authenticator, PAYMENTS, LEDGER, pending, **options))


def joining(
    pending: PendingSession,
    initiator: str = PAYMENTS,
    require_authentication: bool = False,
    by: Profile | None = None,
    **changes: Any,
) -> End:
    options = {"required_grade": None, "timeout": 30.0} | changes
    authenticator = Authenticator(by or profile("ledger"), required=require_authentication)
    return End(LEDGER, join_session(shared(), authenticator, LEDGER, pending, initiator, **options))


def play(relay: Relay, *ends: End) -> tuple[End, ...]:
    """Runs the ends in turns until all have finished."""
    for _ in range(5000):
        for end in ends:
            if not end.over:
                end.turn(relay)
        if all(end.over for end in ends):
            return ends
    raise AssertionError("the ends did not finish")


def both(relay: Relay, session_id: Any = None) -> tuple[End, ...]:
    identifier = session_id or uuid4()
    return play(relay, opening(PendingSession(identifier)), joining(PendingSession(identifier)))
