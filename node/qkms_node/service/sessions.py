"""Use cases of SessionService: relay public values, and give each participant its PSK.

The PSK is derived from the root epoch that was active when the session was offered, at whichever node the
participant calls. It is never stored and never sent between nodes. The cluster never learns the session's key.
"""

from functools import partial

from qkms_node.access.guard import Guard
from qkms_node.errors import QkmsError
from qkms_node.keys.hierarchy.root import session_psk
from qkms_node.ledger.commands import (
    AnswerSession,
    CloseSession,
    ConfirmSession,
    OpenSession,
    Outcome,
    Request,
)
from qkms_node.ledger.roots.records import EpochState
from qkms_node.ledger.sessions.records import AnswerRecord, OfferRecord, SessionRecord, SessionState
from qkms_node.service.access.authorization import EXACT, admit, authorize_twice
from qkms_node.service.ledger.freshness import LINEARIZABLE, Consistency, Freshness
from qkms_node.service.ledger.proposer import Proposer
from qkms_node.service.ledger.store import LedgerStore
from qkms_node.service.root_store.roots import RootStore

# States in which the participants may fetch their PSK.
ANSWERED = frozenset({SessionState.ANSWERED, SessionState.CONFIRMED})


class Sessions:
    """Opens, joins, confirms and closes sessions."""

    def __init__(
        self, guard: Guard, store: LedgerStore, roots: RootStore, proposer: Proposer, freshness: Freshness
    ) -> None:
        self._guard = guard
        self._store = store
        self._roots = roots
        self._proposer = proposer
        self._freshness = freshness

    async def open(
        self,
        request: Request,
        session_id: str,
        responder: str,
        suite: int,
        offer: OfferRecord,
        required_grade: int,
        ttl_ms: int,
    ) -> Outcome:
        """Offers a session to `responder`. Raises QkmsError."""
        self._guard.require(request.principal, "sessions.open")
        command = OpenSession(request, session_id, responder, suite, offer, required_grade, ttl_ms)
        return await self._proposer.execute(command)

    async def answer(
        self, request: Request, session_id: str, answer: AnswerRecord
    ) -> tuple[Outcome, SessionRecord, bytes]:
        """Joins a session as its responder; returns the outcome, the session and the responder's PSK."""
        # Derive the PSK before writing anything: a node that cannot derive it must not accept the answer.
        await admit(self._guard, self._freshness, LINEARIZABLE, request.principal, "sessions.join")
        self._psk(self._session(request.principal, session_id))
        outcome = await self._proposer.execute(AnswerSession(request, session_id, answer))
        session = outcome.session
        assert session is not None
        return outcome, session, self._psk(session)

    async def read(self, principal: str, session_id: str, wanted: Consistency) -> tuple[SessionRecord, bytes]:
        """Returns the session and, once answered, the caller's PSK (otherwise empty)."""
        await authorize_twice(
            partial(self._guard.require, principal, "sessions.join"),
            partial(self._freshness.ensure_bounded, wanted),
            partial(self._guard.still, principal, "sessions.join"),
            exact=wanted.level in EXACT,
        )
        session = self._session(principal, session_id)
        return session, self._psk(session) if session.state in ANSWERED else b""

    async def get(self, principal: str, session_id: str, wanted: Consistency) -> SessionRecord:
        """Returns the session's public state."""
        await admit(self._guard, self._freshness, wanted, principal, "sessions.get")
        return self._session(principal, session_id)

    async def confirm(self, request: Request, session_id: str, tag: bytes) -> Outcome:
        """Records the caller's confirmation tag (32 bytes)."""
        self._guard.require(request.principal, "sessions.join")
        return await self._proposer.execute(ConfirmSession(request, session_id, tag))

    async def close(self, request: Request, session_id: str) -> Outcome:
        """Closes the session."""
        self._guard.require(request.principal, "sessions.join")
        return await self._proposer.execute(CloseSession(request, session_id))

    def _session(self, principal: str, session_id: str) -> SessionRecord:
        with self._store.view() as state:
            return state.session(session_id, principal)

    def _psk(self, session: SessionRecord) -> bytes:
        with self._store.view() as state:
            record = state.roots[session.epoch]
            if record.state is EpochState.DESTROYED:  # final, unlike ROOT_NOT_READY
                raise QkmsError(
                    "SESSION_STATE",
                    f"sessions/{session.session_id} has ended, and its root epoch {session.epoch} is destroyed",
                    state=session.state.name,
                )
            root = self._roots.root(record)
        return session_psk(root, session.suite, session.session_id, session.initiator, session.responder)
