"""SessionService: hybrid session keys with another service."""

from collections.abc import Callable
from datetime import timedelta
from uuid import UUID

from qkms_client.aio.runner import AsyncRunner
from qkms_client.flows import sessions as flows
from qkms_client.flows.logins import resolve_profile
from qkms_client.sessions.authentication import Authenticator
from qkms_client.transport.client_state import new_request_id
from qkms_client.types import Grade, Session
from qkms_client.types.pending import PendingSession
from qkms_client.types.secret import EstablishedSession


class AsyncSessionCalls(AsyncRunner):
    """Session keys between two services. Send the session id to the responder yourself; it is not secret."""

    async def open_session(
        self,
        responder: str,
        *,
        session: str | UUID | PendingSession | None = None,
        required_grade: Grade | None = None,
        require_authentication: bool = False,
        ttl: timedelta | None = None,
        announce: Callable[[str], None] | None = None,
        timeout: float = 30.0,
    ) -> EstablishedSession:
        """Offers a session to the principal `responder`, and waits until both ends have confirmed their keys.

        `announce` receives the session id once the offer is recorded: send it to the peer. Pass a PendingSession
        as `session` to be able to retry the call after SessionNotEstablished or OutcomeUnknown. `ttl`: 1 s to 24
        h, by default 1 h.

        Each end signs the session with the key of its certificate. With `require_authentication`, the call fails
        with SessionNotAuthenticated unless the responder's signature is valid. Otherwise check `authenticated` of
        the result: peers and nodes of older releases cannot sign. Raises SessionRejected if the peer's message
        does not match the request, SessionExists, GradeTooLow.
        """
        pending = session if isinstance(session, PendingSession) else PendingSession(session)
        own = await self._run(resolve_profile(self._rules, self.profile, timeout))
        return await self._run(
            flows.open_session(
                self._rules,
                Authenticator(own, required=require_authentication),
                self.principal,
                responder,
                pending,
                required_grade,
                ttl,
                announce,
                timeout,
            )
        )

    async def join_session(
        self,
        session: str | UUID | PendingSession,
        *,
        initiator: str | None = None,
        required_grade: Grade | None = None,
        require_authentication: bool = False,
        timeout: float = 30.0,
    ) -> EstablishedSession:
        """Joins a session offered to this principal, and waits until both ends have confirmed their keys.

        Also waits for the offer. Name the expected `initiator`: a session with anyone else is rejected.
        `require_authentication`: as in open_session, for the initiator. Raises SessionNotEstablished,
        SessionRejected.
        """
        pending = session if isinstance(session, PendingSession) else PendingSession(session)
        own = await self._run(resolve_profile(self._rules, self.profile, timeout))
        return await self._run(
            flows.join_session(
                self._rules,
                Authenticator(own, required=require_authentication),
                self.principal,
                pending,
                initiator,
                required_grade,
                timeout,
            )
        )

    async def close_session(
        self,
        session: str | UUID,
        *,
        request_id: str | UUID | None = None,
        timeout: float | None = None,
    ) -> Session:
        """Closes a session in the cluster. Both ends must discard their keys themselves."""
        identifier = new_request_id(request_id)
        return await self._run(flows.close_session(self._rules, session, identifier, timeout))

    async def get_session(self, session: str | UUID, *, timeout: float | None = None) -> Session:
        """Returns the public state of a session. Raises SessionNotFound."""
        return await self._run(flows.get_session(self._rules, session, timeout))
