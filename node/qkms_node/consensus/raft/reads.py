"""Read barriers by ReadIndex: they return an index that covers every write acknowledged before.

Fixes defect J of PySyncObj, where a leader that is cut off still answers reads. Here every node asks the leader
for an index that is confirmed after the request (`read_rounds`), waits until it has applied it, and only then
lets its callers read. Callers that arrive during a request share the next one. Requests without waiting callers
are patient: they travel with the next heartbeat.

The start of a completed barrier limits how stale this node's state can be, measured on this node's own clock.
"""

from dataclasses import dataclass, field
from itertools import count

from qkms_node.consensus.model.messages import ProbeResponse, ReadIndex, ReadIndexResponse
from qkms_node.consensus.model.replica import NoQuorum, Role
from qkms_node.consensus.raft.core import Core
from qkms_node.consensus.raft.read_rounds import Rounds


@dataclass(eq=False, slots=True)
class Waiter:
    """One caller. `result`: the applied index, or the error."""

    deadline: float
    ticket: object
    result: int | NoQuorum | None = None


@dataclass(slots=True)
class _PendingRead:
    """One request for a read index, sent to `leader` at the time `started`.

    `waiters` are the callers that share the request. A patient request has none.
    """

    leader: str
    started: float
    waiters: list[Waiter]
    patient: bool


@dataclass
class _Local:
    """This node's callers, by the stage that their read barrier has reached.

    Attributes:
        arrived: The callers for which no request has been sent yet.
        asked: The requests that the leader has not answered yet, by their number.
        confirmed: The answered requests, each with the index that this node still has to apply.
    """

    arrived: list[Waiter] = field(default_factory=list)
    asked: dict[int, _PendingRead] = field(default_factory=dict)
    confirmed: list[tuple[int, _PendingRead]] = field(default_factory=list)


class Reads:
    """All barriers of this node's callers and, through `Rounds`, those of followers."""

    def __init__(self, core: Core) -> None:
        self._core = core
        self._rounds = Rounds(core)
        self._local = _Local()
        # Starts at random: the leader may still answer a request of the previous run, whose round began too
        # early.
        self._numbers = count(core.rng.getrandbits(60))
        self._asked_at = float("-inf")
        self._next_deadline = float("inf")
        self.fresh_since: float | None = None
        self.ended: list[Waiter] = []

    def add(self, waiter: Waiter) -> None:
        """Takes a caller of this node."""
        self._local.arrived.append(waiter)
        self._next_deadline = min(self._next_deadline, waiter.deadline)

    def step(self) -> None:
        """Sends requests and completes or ends barriers; called at the end of each tick."""
        self._finish_rounds()
        if self._local.asked:
            self._reask_lost()
        if self._ask():
            self._finish_rounds()
        if self._local.confirmed:
            self._complete()
        self._expire()

    def _finish_rounds(self) -> None:
        self._rounds.step()
        for asker, number, index in self._rounds.confirmed:
            if asker == self._core.id:
                self._confirm(number, index)
            else:
                self._core.send(asker, ReadIndexResponse(number, True, index))
        self._rounds.confirmed.clear()

    def next_deadline(self) -> float:
        """Returns the time at which `step` is due without a message."""
        if not self._reaches_leader():
            return self._next_deadline
        if self._local.arrived:
            return min(self._asked_at + self._core.timing.heartbeat_s, self._next_deadline)
        if self._local.asked:
            return self._next_deadline  # the answer wakes us
        return min(self._patience_ends(), self._next_deadline)

    def on_read_index(self, peer: str, message: ReadIndex) -> None:
        if self._core.role is Role.LEADER:
            self._rounds.ask(peer, message.seq, patient=message.patient)
        else:
            self._core.send(peer, ReadIndexResponse(message.seq, False, 0))

    def on_read_index_answer(self, message: ReadIndexResponse) -> None:
        if message.ok:
            self._confirm(message.seq, message.index)
        elif message.seq in self._local.asked:
            self._local.arrived += self._local.asked.pop(message.seq).waiters

    def on_probe_answer(self, peer: str, message: ProbeResponse) -> None:
        self._rounds.on_answer(peer, message)

    def stopped_leading(self) -> None:
        """Tells followers to ask another leader, and requeues the callers of this node."""
        for asker, number in self._rounds.end():
            if asker != self._core.id:
                self._core.send(asker, ReadIndexResponse(number, False, 0))
            elif number in self._local.asked:
                self._local.arrived += self._local.asked.pop(number).waiters

    def end_all(self) -> None:
        """Ends all barriers because the node is stopping."""
        self._next_deadline = float("-inf")
        self._expire(everyone=True)

    def _reask_lost(self) -> None:
        """Takes back requests that the leader may never answer.

        An answer takes two round trips. Each is shorter than an election timeout, or there would be no leader.
        """
        core = self._core
        leader = core.leader if self._reaches_leader() else None
        latest = core.now() - 2 * core.timing.election_timeout_max_s
        for number in [n for n, a in self._local.asked.items() if a.leader != leader or a.started < latest]:
            self._local.arrived += self._local.asked.pop(number).waiters

    def _patience_ends(self) -> float:
        """Returns the time at which a patient request stops waiting for other traffic, and is sent on its own."""
        timing = self._core.timing
        return self._asked_at + timing.background_barrier_s + 2 * timing.heartbeat_s

    def _is_due(self, leader: str) -> bool:
        core = self._core
        now = self._core.now()
        if self._local.arrived:
            hurried = any(not asked.patient for asked in self._local.asked.values())
            return not hurried or now - self._asked_at >= core.timing.heartbeat_s
        if self._local.asked or now - self._asked_at < core.timing.background_barrier_s:
            return False
        return leader == core.id or core.speaks_to(leader) or now >= self._patience_ends()

    def _reaches_leader(self) -> bool:
        core = self._core
        return core.leader is not None and (core.leader == core.id or core.leader in core.connected)

    def _ask(self) -> bool:
        core = self._core
        local = self._local
        leader = core.leader
        if leader is None or not self._reaches_leader() or not self._is_due(leader):
            return False
        number = next(self._numbers)
        patient = not local.arrived
        self._asked_at = core.now()
        local.asked[number] = _PendingRead(leader, self._asked_at, local.arrived, patient)
        local.arrived = []
        if leader == core.id:
            self._rounds.ask(core.id, number, patient=patient)
        else:
            core.send(leader, ReadIndex(number, patient))
        return True

    def _confirm(self, number: int, index: int) -> None:
        asked = self._local.asked.pop(number, None)
        if asked is not None:
            self._local.confirmed.append((index, asked))

    def _complete(self) -> None:
        applied = self._core.applied_index
        waiting: list[tuple[int, _PendingRead]] = []
        for index, asked in self._local.confirmed:
            if index > applied:
                waiting.append((index, asked))
                continue
            self.fresh_since = max(asked.started, self.fresh_since or asked.started)
            for waiter in asked.waiters:
                self._end(waiter, applied)
        self._local.confirmed = waiting

    def _expire(self, *, everyone: bool = False) -> None:
        now = self._core.now()
        if now < self._next_deadline and not everyone:
            return
        local = self._local
        groups = [
            local.arrived,
            *(a.waiters for a in local.asked.values()),
            *(a.waiters for _, a in local.confirmed),
        ]
        for group in groups:
            for waiter in group:
                if everyone or waiter.deadline <= now:
                    self._end(waiter, NoQuorum("no majority confirmed the leader in time"))
            group[:] = [waiter for waiter in group if waiter.result is None]
        self._next_deadline = min((w.deadline for group in groups for w in group), default=float("inf"))

    def _end(self, waiter: Waiter, result: int | NoQuorum) -> None:
        if waiter.result is None:
            waiter.result = result
            self.ended.append(waiter)
