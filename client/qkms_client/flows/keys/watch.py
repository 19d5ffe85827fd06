"""A watch that continues at another node after a failure, without gaps.

The resume token advances only after a whole batch has been delivered, so a program that stops within a batch
receives the rest of it after a restart. Events repeated by a reconnect are dropped, so one watch delivers each
event once.

The watch leaves a node that has lost contact with the quorum, because its events would be late, and one that has
fallen silent: nodes send a bookmark every 5 seconds if there are no events.

After each login of its client, the watch moves to a connection with the new certificate. A login that fails
after an earlier one has succeeded, or a certificate file that has expired, counts as a time without contact.

After a restore or `continue-alone`, the node sends HISTORY_STARTED and continues. Until then the watch waits,
and it takes no events from an earlier history than the client has seen.
"""

import logging

from qkms.v1 import key_pb2 as pb
from qkms_client.codec import decode
from qkms_client.errors import (
    AnswerNotUnderstood,
    PermissionDenied,
    QkmsError,
    Retryable,
    RevisionNotReached,
    RootNotReady,
    TooStale,
)
from qkms_client.transport.calls.attempts import log_in
from qkms_client.transport.calls.call import SharedState, race
from qkms_client.transport.calls.node_checks import open_stream
from qkms_client.transport.failures.outdated import explain_earlier_history, is_cut_off, unless_emptied
from qkms_client.transport.failures.retry import Verdict, lacks_token, verdict
from qkms_client.transport.failures.status import UNAUTHENTICATED, unless_expired
from qkms_client.transport.flow import Event, Flow, Forked, OpenStream, Pause, Receive
from qkms_client.transport.identity.login_attempt import Identity
from qkms_client.transport.methods import method_of
from qkms_client.types import KeyEvent

log = logging.getLogger(__name__)

MAX_SILENCE_S = 12.0
LOGIN_POLL_S = 0.25
"""Time between two looks at a login that has not succeeded yet. It has its own back-off."""


class WatchState:
    """The position of a watch. `give_up_after`: maximum seconds without a message; None: unlimited."""

    def __init__(
        self, shared: SharedState, name: str, resume_token: str | None, give_up_after: float | None
    ) -> None:
        self._shared = shared
        self._name = name
        self._give_up_after = give_up_after
        self._delivered: set[KeyEvent] = set()
        self._revision = 0
        self._endpoint: str | None = None
        self._opened_at = 0.0
        self._lost_at: float | None = None
        """When the client began to look for a node; None while it has contact, however long the caller is busy."""
        self._identity: Identity | None = None
        self._refused: Identity | None = None
        self._changes = 0
        self._next_token = resume_token or ""
        self.resume_token = resume_token

    def begin(self) -> Flow[list[KeyEvent]]:
        """Opens the watch. Once this returns, all later events will be delivered."""
        if self.resume_token is not None:
            return []
        return (yield from self.batch())

    def batch(self) -> Flow[list[KeyEvent]]:
        """Returns the next events; none for a bookmark. Raises HistoryCompacted and other QkmsError."""
        if (login := self._shared.login) is not None and login.has_changed((yield Pause(0)).time, self._changes):
            self._endpoint = None
        while True:
            if self._endpoint is None:
                opened = yield from self._connect()
                if opened.error is not None:
                    self._failed(opened, opened.error)
                    continue
            assert self._endpoint is not None
            event = yield Receive(MAX_SILENCE_S)
            response = event.response
            if isinstance(event.error, Forked):
                self._endpoint = None
            elif event.error is not None:
                self._failed(event, unless_emptied(event.error, self._shared.token.revision))
            elif not isinstance(response, pb.WatchKeysResponse):
                self._failed(event, AnswerNotUnderstood("the response to a watch has the wrong message type"))
            elif self._shared.saw(self._endpoint, response.header):
                return self._accept(event, response, self._endpoint)
            else:
                self._failed(event, explain_earlier_history(self._endpoint, self._shared.token.history))

    def delivered(self) -> None:
        """Records that all events of the current batch have been delivered."""
        self.resume_token = self._next_token or None

    def _connect(self) -> Flow[Event]:
        now = (yield Pause(0)).time
        self._lost_at = now if self._lost_at is None else self._lost_at
        if self._shared.login is not None:
            patience = float("inf") if self._give_up_after is None else self._give_up_after
            deadline = max(self._lost_at + patience, now + self._shared.attempt_timeout)
            now = yield from self._log_in(now, deadline)
        if (login := self._shared.login) is not None:
            self._identity = login.identity
            self._changes = login.changes
        shared = self._shared
        now = yield from race(shared, now, shared.attempt_timeout)
        choice = shared.router.choose(now, mutation=False)
        if choice.wait > 0:
            now = (yield Pause(choice.wait)).time
        request = pb.WatchKeysRequest(name=self._name, resume_token=self._next_token)
        step = OpenStream(choice.endpoint, method_of(request, pb.WatchKeysResponse), request)
        opened = yield from open_stream(shared, step)
        self._endpoint = choice.endpoint
        self._opened_at = now
        return opened

    def _log_in(self, now: float, deadline: float) -> Flow[float]:
        """Waits for a certificate, in short steps, so that closing the watch ends the wait. Returns the time."""
        refusal: QkmsError | None = None
        while True:
            try:
                return (yield from log_in(self._shared, now, now + LOGIN_POLL_S, self._refused))
            except Retryable:
                if now >= deadline and refusal is None:
                    raise
            except QkmsError as error:
                if not self._may_pass(error):
                    raise
                if refusal is None:
                    log.warning("a watch waits until the client can log in: %s", error)
                refusal = error
            if now >= deadline and refusal is not None:
                raise refusal
            now = (yield Pause(LOGIN_POLL_S)).time

    def _may_pass(self, refusal: QkmsError) -> bool:
        """Whether a refused login may be temporary, so that the watch should wait and try again.

        A refusal of the very first login is more likely a mistake. It counts as temporary only if the platform has
        no token yet, and the watch has no time limit.
        """
        login = self._shared.login
        if self._identity is None and (login is None or login.identity is None):
            return self._give_up_after is None and lacks_token(refusal)
        return not isinstance(refusal, PermissionDenied)

    def _accept(self, event: Event, response: pb.WatchKeysResponse, endpoint: str) -> list[KeyEvent]:
        self._lost_at = self._refused = None
        self._shared.served(endpoint, response.header, self._opened_at, event.time)
        self._next_token = response.resume_token or self._next_token
        if is_cut_off(response.header):
            self._leave(event.time, TooStale(f"{endpoint} has lost contact with the quorum"))
        return self._deduplicate([decode.event(e) for e in response.events])

    def _deduplicate(self, events: list[KeyEvent]) -> list[KeyEvent]:
        fresh = []
        for event in events:
            if event.revision < self._revision or event in self._delivered:
                continue
            if event.revision > self._revision:
                self._revision = event.revision
                self._delivered.clear()
            self._delivered.add(event)
            fresh.append(event)
        return fresh

    def _failed(self, event: Event, error: QkmsError) -> None:
        error = unless_expired(error) if self._shared.login is None else error
        self._leave(event.time, error)
        if isinstance(error, RevisionNotReached | RootNotReady) and "witness" not in error.metadata:
            # That is contact: the node responds, and may be waiting for a restore.
            self._lost_at = None
        silent = 0.0 if self._lost_at is None else event.time - self._lost_at
        if self._shared.login is not None and UNAUTHENTICATED in error.metadata:
            is_first = self._refused is None
            self._refused = self._identity
            if is_first:
                return
        elif verdict(error) is Verdict.REFUSED:
            raise error
        if self._give_up_after is not None and silent >= self._give_up_after:
            raise error

    def _leave(self, now: float, error: QkmsError) -> None:
        if self._endpoint is not None:
            self._shared.failed(self._endpoint, now, error, begun=self._opened_at)
        self._endpoint = None
