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
agent that is told to stop continues until the other end cannot have a key that this end lacks.
Does not cover the tunnel itself (see `target`), nor who may talk to whom: the cluster's policy decides that.
"""

import time
from collections import deque
from collections.abc import Callable
from threading import Event
from uuid import UUID

from qkms_client.agent.events import Reports, Told
from qkms_client.agent.installer import Keeper
from qkms_client.agent.key_agreement import GaveUp, Joining, Offering, Passed, Side
from qkms_client.agent.rotation import AgreedKey, Tunnel, Turn, key_of, next_rotation_s, rotation_at, session_id
from qkms_client.agent.target import Target, TargetFailed
from qkms_client.errors import QkmsError, SessionNotEstablished, SessionNotFound
from qkms_client.sync.client import Client
from qkms_client.types import Grade, SessionState

LOOK_S = 0.25
"""Poll interval for a session that the other end has to offer or close."""
IDLE_LOOK_S = 5.0
"""Poll interval for another attempt once a rotation is done."""
ATTEMPTS = 64
"""Maximum number of attempts per rotation."""
CLOCKS_DIFFER = 0.1
"""Maximum clock difference between the ends, as a fraction of the period."""
IN_PLACE = (SessionState.CONFIRMED, SessionState.CLOSED)
"""States of a session whose key the other end may have installed."""


class Agent:
    """Runs one end until `stop` is set. `told` is called with each event and its fields, never with a key.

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
        told: Told = lambda *_, **__: None,
        now_s: Callable[[], float] = time.time,
    ) -> None:
        self._client = client
        self._tunnel = tunnel
        self._target = target
        self._period_s = period_s
        self._attempt_s = attempt_s
        self._now_s = now_s
        self._reports = Reports(tunnel.name, told)
        self._keeper = Keeper(target, self._reports)
        self._side: Side = (
            Offering(client, tunnel, target.check, attempt_s, required_grade, period_s)
            if tunnel.offers
            else Joining(client, tunnel, target.check, attempt_s, required_grade)
        )
        self._turn = Turn(-1)
        self._since_s = 0.0
        self._done = False
        self._finished: Turn | None = None
        self._unfinished: deque[Turn] = deque(maxlen=ATTEMPTS)
        self.stop = Event()

    @property
    def offers(self) -> bool:
        """Whether this end offers the sessions."""
        return self._tunnel.offers

    def run(self) -> bool:
        """Rotates until told to stop. Returns False if the other end may then have a key that this end lacks."""
        while not self.stop.is_set():
            self.step()
        deadline = time.monotonic() + 2 * self._attempt_s
        while self._may_differ():
            if time.monotonic() > deadline:
                problem = (
                    f"{self._tunnel.peer} may have installed a key that this end lacks; start this agent again"
                )
                self._reports.say("unfinished", problem=problem)
                return False
            self.step()
        return True

    def step(self) -> None:
        """Makes one attempt, or waits once."""
        rotation = rotation_at(self._now_s(), self._period_s)
        if rotation != self._turn.rotation:
            self._go_to(Turn(rotation))
            self._done = False
            self._reports.begin_anew()
        self._keeper.look()
        if self._turn.attempt >= ATTEMPTS or (self._done and self._tunnel.offers):
            self._rest()
            return
        try:
            established = self._side.agree(self._turn)
            if established is None:
                self._hear_nothing()
            else:
                self._place(key_of(established, self._tunnel, self._turn))
        except Passed as session:
            self._done = self._done or session.closed
            self._go_to(self._turn.next_attempt())
        except GaveUp as reason:
            self._reports.say("attempt_failed", problem=str(reason))
            self._go_to(self._turn.next_attempt())
            self._pause(LOOK_S)
        except TargetFailed as error:
            self._wait(error.code, str(error))
        except QkmsError as error:
            self._wait(error.reason, error.message)

    def _place(self, key: AgreedKey) -> None:
        """Installs a key that both ends hold. Safe to repeat after a QkmsError."""
        turn, offers = self._turn, self._tunnel.offers
        begins = self._target.begins(offers=offers) if turn.attempt % 2 == 0 else offers
        if begins:
            self._wait_closed(turn)
        try:
            self._keeper.put(key, turn, begins=begins)
        except TargetFailed as error:
            raise GaveUp(f"the key could not be installed: {error}") from error
        if not begins:
            self._client.close_session(self._session(turn), timeout=self._attempt_s)
        self._done, self._finished = True, turn
        self._unfinished.clear()
        self._reports.begin_anew()
        self._keeper.take_up()
        if not offers:
            self._go_to(turn.next_attempt())

    def _wait_closed(self, turn: Turn) -> None:
        deadline = time.monotonic() + self._attempt_s
        while self._client.get_session(self._session(turn)).state is not SessionState.CLOSED:
            if time.monotonic() > deadline:
                raise GaveUp(f"{self._tunnel.peer} has the key but did not confirm its installation")
            self._pause(LOOK_S)

    def _hear_nothing(self) -> None:
        """Waits for an offer, and reports one that is overdue."""
        if self._done:
            self._rest()
            return
        late_s = min(self._attempt_s, self._period_s / 2) + CLOCKS_DIFFER * self._period_s
        if self._now_s() - self._since_s >= late_s:
            problem = f"no offer from {self._tunnel.peer}; is its agent running, with the same tunnel and period?"
            self._reports.waiting(SessionNotEstablished.default_reason, problem)
        self._pause(LOOK_S)

    def _rest(self) -> None:
        self._pause(min(next_rotation_s(self._now_s(), self._period_s), IDLE_LOOK_S, self._keeper.idle_s))

    def _wait(self, code: str, problem: str) -> None:
        self._reports.waiting(code, problem)
        self._pause(min(self._attempt_s, 1.0))

    def _pause(self, seconds: float) -> None:
        if self.stop.is_set():
            time.sleep(seconds)
        else:
            self.stop.wait(seconds)

    def _session(self, turn: Turn) -> UUID:
        return session_id(self._tunnel, turn)

    # Bookkeeping for a clean stop.
    def _go_to(self, turn: Turn) -> None:
        if self._is_unfinished():
            self._unfinished.append(self._turn)
        self._turn = self._reports.turn = turn
        self._since_s = self._now_s()

    def _is_unfinished(self) -> bool:
        return self._side.has_confirmed(self._turn) and self._turn != self._finished

    def _may_differ(self) -> bool:
        """Whether the other end may have installed a key that this end lacks."""
        return self._is_unfinished() or any(self._may_be_in_place(turn) for turn in self._unfinished)

    def _may_be_in_place(self, turn: Turn) -> bool:
        try:
            return self._client.get_session(self._session(turn)).state in IN_PLACE
        except SessionNotFound:
            return False
        except QkmsError:
            return True
