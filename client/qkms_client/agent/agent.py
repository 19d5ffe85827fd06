"""One end of a tunnel: agrees on a key for each rotation and installs it, one end after the other.

    offering end                              joining end
    offers a session           ---- KMS ---->  joins it; both confirm that they hold the same key
                                               installs the key, then closes the session
    sees it closed, installs the key, begins to use it

Two phases: an end installs a key only after both ends have confirmed it, and the end that begins to use it
installs it last. That is the offering end, unless the tunnel decides otherwise: then the ends swap roles after the
first line, but only in every second attempt, so that ends which disagree about it still succeed. If an end fails
before it has installed the key, the session stays open; the attempt is abandoned and the next one agrees on a new
key. Until then both ends keep the previous key or, if only the first end has the new one, the established tunnel
stays up.

Ordering: an end installs a key only after the session is confirmed, and closes the session only after that. An
agent that is asked to stop continues until the other end cannot have a key that this end lacks. That takes at most
six times `--attempt`: with the default, the 90 seconds that systemd allows. Does not cover the tunnel itself
(see `target`), nor who may talk to whom: the cluster's policy decides that.
"""

import time
from collections import deque
from collections.abc import Callable
from threading import Event
from uuid import UUID

from qkms.faults import describe_fault
from qkms_client.agent.events import EventSink, Reporter
from qkms_client.agent.installer import Installer
from qkms_client.agent.key_agreement import AttemptFailed, Initiator, KeyAgreement, Responder, StaleSession
from qkms_client.agent.rotation import AgreedKey, Tunnel, Turn, key_of, next_rotation_s, rotation_at, session_id
from qkms_client.agent.target import Target, TargetFailed
from qkms_client.errors import QkmsError, SessionNotEstablished, SessionNotFound
from qkms_client.sync.client import Client
from qkms_client.types import Grade, SessionState

POLL_S = 0.25
"""Poll interval for a session that the other end has to offer or close."""
IDLE_POLL_S = 5.0
"""Poll interval for another attempt once a rotation is done."""
ATTEMPTS = 64
"""Maximum number of attempts per rotation."""
MAX_CLOCK_SKEW = 0.1
"""Maximum clock difference between the ends, as a fraction of the period."""
MAYBE_INSTALLED = (SessionState.CONFIRMED, SessionState.CLOSED)
"""States of a session whose key the other end may have installed."""


class Agent:
    """Runs one end until `stop` is set. `report` is called with each event and its fields, never with a key.

    `attempt_s`: time limit for the other end's part of an attempt.
    """

    def __init__(
        self,
        client: Client,
        tunnel: Tunnel,
        target: Target,
        *,
        period_s: float,
        attempt_s: float = 15.0,
        required_grade: Grade | None = None,
        report: EventSink = lambda *_, **__: None,
        now_s: Callable[[], float] = time.time,
        stop: Event | None = None,
    ) -> None:
        self._client = client
        self._tunnel = tunnel
        self._target = target
        self._period_s = period_s
        self._attempt_s = attempt_s
        self._now_s = now_s
        self._reporter = Reporter(tunnel.name, report)
        self._installer = Installer(target, self._reporter)
        self._agreement: KeyAgreement = (
            Initiator(client, tunnel, target.check, attempt_s, required_grade, period_s)
            if tunnel.offers
            else Responder(client, tunnel, target.check, attempt_s, required_grade)
        )
        self._turn = Turn(-1)
        self._since_s = 0.0
        self._done = False
        self._finished: Turn | None = None
        self._unfinished: deque[Turn] = deque(maxlen=ATTEMPTS)
        self._revision = 0
        self.stop = stop or Event()

    @property
    def offers(self) -> bool:
        """Whether this end offers the sessions."""
        return self._tunnel.offers

    def run(self) -> bool:
        """Rotates until `stop` is set. Returns False if the other end may then have a key that this end lacks."""
        while not self.stop.is_set():
            self.step()
        deadline = time.monotonic() + 2 * self._attempt_s
        while self._may_differ():
            if time.monotonic() > deadline:
                problem = (
                    f"{self._tunnel.peer} may have installed a key that this end lacks; start this agent again"
                )
                self._reporter.emit("unfinished", problem=problem)
                return False
            self.step()
        return True

    def step(self) -> None:
        """Makes one attempt, or waits once."""
        rotation = rotation_at(self._now_s(), self._period_s)
        # A new history may have lost the sessions of this rotation, so both ends begin it again.
        is_lost = 0 < self._revision < self._client.history
        self._revision = self._client.revision
        if rotation != self._turn.rotation or is_lost:
            self._set_turn(Turn(rotation))
            self._agreement.forget()
            self._finished = None
            self._done = False
            self._reporter.reset()
        self._installer.check()
        if self._turn.attempt >= ATTEMPTS or (self._done and self._tunnel.offers):
            self._idle()
            return
        try:
            established = self._agreement.agree(self._turn)
            if established is None:
                self._wait_for_offer()
            else:
                self._install(key_of(established, self._tunnel, self._turn))
        except StaleSession as session:
            self._done = self._done or session.closed
            self._set_turn(self._turn.next_attempt())
        except AttemptFailed as reason:
            self._reporter.emit("attempt_failed", problem=str(reason))
            self._set_turn(self._turn.next_attempt())
            self._pause(POLL_S)
        except TargetFailed as error:
            self._wait(error.code, str(error))
        except QkmsError as error:
            self._wait(error.reason, error.message)
        except Exception as error:  # the peer's messages must not end the rotation of keys
            self._wait("INTERNAL", f"the attempt failed with {describe_fault(error)}; report this as a bug")

    def _install(self, key: AgreedKey) -> None:
        """Installs a key that both ends hold. Safe to retry after a QkmsError."""
        turn = self._turn
        offers = self._tunnel.offers
        begins = self._target.begins(offers=offers) if turn.attempt % 2 == 0 else offers
        if begins:
            self._wait_closed(turn)
        try:
            self._installer.install(key, turn, begins=begins)
        except TargetFailed as error:
            raise AttemptFailed(f"the key could not be installed: {error}") from error
        if not begins:
            self._client.close_session(self._session(turn), timeout=self._attempt_s)
        self._done = True
        self._finished = turn
        self._unfinished.clear()
        self._reporter.reset()
        self._installer.activate()
        if not offers:
            self._set_turn(turn.next_attempt())

    def _wait_closed(self, turn: Turn) -> None:
        deadline = time.monotonic() + self._attempt_s
        while self._client.get_session(self._session(turn)).state is not SessionState.CLOSED:
            if time.monotonic() > deadline:
                raise AttemptFailed(f"{self._tunnel.peer} has the key but did not confirm its installation")
            self._pause(POLL_S)

    def _wait_for_offer(self) -> None:
        """Waits for an offer, and reports one that is overdue."""
        if self._done:
            self._idle()
            return
        late_s = min(self._attempt_s, self._period_s / 2) + MAX_CLOCK_SKEW * self._period_s
        if self._now_s() - self._since_s >= late_s:
            problem = f"no offer from {self._tunnel.peer}; is its agent running, with the same tunnel and period?"
            self._reporter.waiting(SessionNotEstablished.default_reason, problem)
        self._pause(POLL_S)

    def _idle(self) -> None:
        self._pause(min(next_rotation_s(self._now_s(), self._period_s), IDLE_POLL_S, self._installer.idle_s))

    def _wait(self, code: str, problem: str) -> None:
        self._reporter.waiting(code, problem)
        self._pause(min(self._attempt_s, 1.0))

    def _pause(self, seconds: float) -> None:
        if self.stop.is_set():
            time.sleep(seconds)
        else:
            self.stop.wait(seconds)

    def _session(self, turn: Turn) -> UUID:
        return session_id(self._tunnel, turn)

    # Bookkeeping for a clean stop.
    def _set_turn(self, turn: Turn) -> None:
        if self._is_unfinished():
            self._unfinished.append(self._turn)
        self._turn = self._reporter.turn = turn
        self._since_s = self._now_s()

    def _is_unfinished(self) -> bool:
        return self._agreement.has_confirmed(self._turn) and self._turn != self._finished

    def _may_differ(self) -> bool:
        """Whether the other end may have installed a key that this end lacks."""
        return self._is_unfinished() or any(self._may_be_installed(turn) for turn in self._unfinished)

    def _may_be_installed(self, turn: Turn) -> bool:
        try:
            return self._client.get_session(self._session(turn)).state in MAYBE_INSTALLED
        except SessionNotFound:
            return False
        except QkmsError:
            return True
