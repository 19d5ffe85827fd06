"""Follows each proposal from its caller to its log entry, and gives it exactly one truthful outcome.

"Not committed" tells a caller that nothing has happened, so it must be certain. It is certain only in three cases:
the proposal never left this node's queue, the leader has said that it did not append it, or its place in the log
went to another entry. In every other case without an answer, the outcome is unknown. PySyncObj confuses the two,
and loses some callbacks altogether (defect K in docs/internals/decisions/pysyncobj.md).

For example, a follower forwards a command, and the leader of term 3 answers that it is in entry 8. If entry 8
commits with term 3, the caller gets its result. If it commits with term 4, the command can never commit there, and
is queued again. If the connection breaks before the leader's answer, the caller gets OutcomeUnknown.

A command whose caller has cancelled or timed out never leaves the queue. That caller may have retried at another
node, and been refused there.

The leader makes one entry of all waiting proposals, and a follower forwards all of its own in one message. Both
hold back while enough is in transit, so that under load each disk write carries many commands.
"""

import heapq
from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from itertools import count

from qkms_node.consensus.model.change_rules import Change
from qkms_node.consensus.model.messages import Forward, ForwardResponse
from qkms_node.consensus.model.replica import ConsensusError, NoQuorum, NotCommitted, OutcomeUnknown, Role
from qkms_node.consensus.raft.core import Core

NOT_LEADER = "NOT_LEADER"
QUEUE_FULL = "QUEUE_FULL"
DISK_FULL = "DISK_FULL"
NOT_A_REPORT = "NOT_A_REPORT"
_REFUSALS = {
    NOT_A_REPORT: "the leader accepts from a witness only its own reports",
    QUEUE_FULL: "the leader has too many waiting proposals; try again later",
    DISK_FULL: "the leader's disk is almost full (RESOURCE_EXHAUSTED); free space there",
}


@dataclass(eq=False, slots=True)
class Proposal:
    """A command or a membership change from a caller of this node.

    Attributes:
        ticket: The caller's own object, such as a future. The engine only hands it back.
        is_abandoned: Tells whether the caller has stopped waiting. The engine's thread calls it.
        left_queue: Whether the proposal may be in a log, so that a timeout leaves its outcome unknown.
        result: The answer or the error, once the proposal has ended.
    """

    command: bytes
    deadline: float
    ticket: object
    change: Change | None = None
    is_abandoned: Callable[[], bool] = lambda: False
    left_queue: bool = False
    result: bytes | ConsensusError | None = None


@dataclass(frozen=True, slots=True)
class Group:
    """Commands from one node that enter the log together.

    Attributes:
        own: The proposals of these commands, if their callers are at this node.
        origin: The follower that forwarded them and the number of its message, or None for this node's own.
    """

    commands: list[bytes]
    own: list[Proposal]
    origin: tuple[str, int] | None


@dataclass
class Pending:
    """The proposals that have no outcome yet, by how far they have come.

    Attributes:
        queue: Those of this node's callers that are neither forwarded nor in the log.
        received: On the leader, the groups from followers that are not in the log yet.
        forwarded: On a follower, the leader and the proposals of each unanswered message, by its number.
        logged: By log index, the entry's term, the position of the first command in it, and the proposals.
    """

    queue: deque[Proposal] = field(default_factory=deque)
    queued_bytes: int = 0
    received: deque[Group] = field(default_factory=deque)
    forwarded: dict[int, tuple[str, list[Proposal]]] = field(default_factory=dict)
    logged: dict[int, list[tuple[int, int, list[Proposal]]]] = field(default_factory=dict)


class Proposals:
    """All proposals of this node's callers, and those that followers forwarded to it."""

    def __init__(self, core: Core) -> None:
        self._core = core
        self._pending = Pending()
        self._deadlines: list[tuple[float, int, Proposal]] = []
        self._numbers = count(1)
        self.ended: list[Proposal] = []
        self.awaited: dict[str, int] = {}  # follower -> the last entry with commands from it
        self.disk_full = False
        self._committed_term = 0
        self._leader: tuple[str | None, float] = (None, 0.0)

    def add(self, proposal: Proposal) -> None:
        """Queues a caller's proposal.

        It ends at once if it is too large, the queue is full, or this leader's disk is.
        """
        limits = self._core.limits
        pending = self._pending
        size = len(proposal.command)
        if size > limits.command_bytes:
            self.end(
                proposal, NotCommitted(f"the command has {size} bytes; the maximum is {limits.command_bytes}")
            )
        elif len(pending.queue) >= limits.queued_commands or pending.queued_bytes + size > limits.queued_bytes:
            self.end(proposal, NotCommitted("this node has too many waiting proposals; try again later"))
        elif self.disk_full and self._core.role is Role.LEADER:
            self.end(proposal, NotCommitted(_REFUSALS[DISK_FULL]))
        else:
            pending.queue.append(proposal)
            pending.queued_bytes += size
            self.watch(proposal)

    def watch(self, proposal: Proposal) -> None:
        """Makes `expire` end the proposal after its deadline."""
        heapq.heappush(self._deadlines, (proposal.deadline, next(self._numbers), proposal))

    def expect(self, proposal: Proposal, index: int, term: int) -> None:
        """Makes a membership change wait for the entry (`index`, `term`), which carries nothing else."""
        proposal.left_queue = True
        self._await_entry(index, term, 0, [proposal])

    @property
    def any_queued(self) -> bool:
        """True while commands of this node's callers are neither in the log nor forwarded."""
        return bool(self._pending.queue)

    def forward(self) -> None:
        """As a follower, forwards waiting proposals to the leader."""
        core = self._core
        pending = self._pending
        leader = core.leader
        if not pending.queue or leader is None or leader not in core.connected:
            return
        # Groups whose callers have all given up must not block others.
        pending.forwarded = {
            number: (target, own)
            for number, (target, own) in pending.forwarded.items()
            if any(proposal.result is None for proposal in own)
        }
        in_flight = sum(target == leader for target, _ in pending.forwarded.values())
        for _ in range(in_flight, core.limits.forwards_in_flight):
            own = list(self._take_from_queue())
            if not own:
                return
            number = next(self._numbers)
            pending.forwarded[number] = leader, own
            core.send(leader, Forward(number, [p.command for p in own]))

    def take_groups(self, max_bytes: int) -> list[Group]:
        """As the leader, returns the groups for the next entry."""
        pending = self._pending
        groups: list[Group] = []
        size = 0
        while pending.received:
            more = sum(map(len, pending.received[0].commands))
            if groups and size + more > max_bytes:
                return groups
            size += more
            groups.append(pending.received.popleft())
        if self.disk_full:  # these came before this node led
            self._end_all(list(self._take_from_queue(pending.queued_bytes)), NotCommitted(_REFUSALS[DISK_FULL]))
        own = list(self._take_from_queue(max_bytes - size)) if size < max_bytes else []
        if own:
            groups.append(Group([p.command for p in own], own, None))
        return groups

    def entered(self, index: int, term: int, groups: list[Group]) -> None:
        """Records that the leader has appended the groups as one entry, and tells each follower where its commands
        are.
        """
        position = 0
        for group in groups:
            if group.origin is None:
                self._pending.logged.setdefault(index, []).append((term, position, group.own))
            else:
                peer, number = group.origin
                self.awaited[peer] = index
                self._core.send(peer, ForwardResponse(number, "", index, term, position))
            position += len(group.commands)

    def on_forward(self, peer: str, message: Forward) -> None:
        """Queues a follower's commands for the next entry, or tells the follower why not."""
        core = self._core
        pending = self._pending
        if core.role is not Role.LEADER:
            core.send(peer, ForwardResponse(message.seq, NOT_LEADER, 0, 0, 0))
        elif self.disk_full:
            core.send(peer, ForwardResponse(message.seq, DISK_FULL, 0, 0, 0))
        elif sum(len(g.commands) for g in pending.received) >= core.limits.queued_commands:
            core.send(peer, ForwardResponse(message.seq, QUEUE_FULL, 0, 0, 0))
        else:
            pending.received.append(Group(message.commands, [], (peer, message.seq)))

    def on_forward_answer(self, message: ForwardResponse) -> None:
        """Handles the leader's answer: waits for the entry that it names, or requeues or ends the proposals."""
        _, own = self._pending.forwarded.pop(message.seq, ("", []))
        if message.refused == NOT_LEADER:
            self._requeue(own)
        elif message.refused:
            self._end_all(own, NotCommitted(_REFUSALS.get(message.refused, message.refused)))
        else:
            self._await_entry(message.index, message.index_term, message.position, own)

    def applied(self, index: int, term: int, answers: list[bytes]) -> None:
        """Ends the proposals in entry (`index`, `term`), which was committed and applied with these answers."""
        for entry_term, position, own in self._pending.logged.pop(index, ()):
            if entry_term != term:
                self._requeue(own)  # another leader's entry was committed at this index, so this one never will be
                continue
            for offset, proposal in enumerate(own):
                self.end(proposal, answers[position + offset])
        self._requeue_before(term)

    def covered(self, index: int) -> None:
        """Ends the proposals in entries up to `index`: a snapshot replaced them, so their answers are lost."""
        for at in [i for i in self._pending.logged if i <= index]:
            for _, _, own in self._pending.logged.pop(at):
                self._end_all(own, OutcomeUnknown("a snapshot replaced its log entry before it was answered"))
        term = self._core.term_at(index)
        assert term is not None
        self._requeue_before(term)

    def stopped_leading(self) -> None:
        """Returns forwarded groups that are not in the log yet to the followers they came from."""
        self.awaited.clear()
        while self._pending.received:
            origin = self._pending.received.popleft().origin
            assert origin is not None
            self._core.send(origin[0], ForwardResponse(origin[1], NOT_LEADER, 0, 0, 0))

    def lost(self, peer: str) -> None:
        """Ends the proposals forwarded to `peer`, whose connection is lost: they may or may not be in its log."""
        pending = self._pending
        pending.received = deque(g for g in pending.received if g.origin is None or g.origin[0] != peer)
        for number in [n for n, (target, _) in pending.forwarded.items() if target == peer]:
            self._end_all(
                pending.forwarded.pop(number)[1], OutcomeUnknown(f"{peer} disconnected before it answered")
            )

    def expire(self) -> None:
        """Ends proposals whose deadline has passed, and those forwarded to a deposed leader."""
        self._give_up_on_deposed()
        now = self._core.now()
        while self._deadlines and (self._deadlines[0][0] <= now or self._deadlines[0][2].result is not None):
            proposal = heapq.heappop(self._deadlines)[2]
            if proposal.result is not None:
                continue
            if proposal.left_queue:
                self.end(proposal, OutcomeUnknown("not committed in time; it may still be committed later"))
            elif self._core.leader is None:
                self.end(proposal, NoQuorum("no leader was elected in time"))
            else:
                self.end(proposal, NotCommitted("the deadline passed before it entered the log"))
        self._drop_ended()

    def _drop_ended(self) -> None:
        """Makes room in the queue, which nothing else empties while there is no leader."""
        pending = self._pending
        while pending.queue and pending.queue[0].result is not None:
            pending.queued_bytes -= len(pending.queue.popleft().command)

    def _give_up_on_deposed(self) -> None:
        """Ends proposals that were forwarded to a deposed leader and are still unanswered.

        If the old leader is reachable, it answers soon. Otherwise its log may or may not contain them. Callers
        can retry now, long before the silent connection counts as lost.
        """
        core = self._core
        forwarded = self._pending.forwarded
        if core.leader != self._leader[0]:
            self._leader = core.leader, core.now()
        leader, since = self._leader
        if leader is None or core.now() - since < core.timing.election_timeout_min_s:
            return
        for number, (target, own) in list(forwarded.items()):
            if target != leader:
                del forwarded[number]
                self._end_all(own, OutcomeUnknown(f"{target} was deposed before it answered"))

    def next_deadline(self) -> float:
        """Returns the time at which `expire` is due."""
        return self._deadlines[0][0] if self._deadlines else float("inf")

    def end_all(self) -> None:
        """Ends all proposals because the node is stopping."""
        for _, _, proposal in self._deadlines:
            if proposal.result is None:
                stopping = "this node is stopping"
                self.end(proposal, OutcomeUnknown(stopping) if proposal.left_queue else NotCommitted(stopping))

    def _await_entry(self, index: int, term: int, position: int, own: list[Proposal]) -> None:
        if index <= self._core.applied_index:
            self._end_all(own, OutcomeUnknown("its entry was applied before the leader's answer arrived"))
        else:
            self._pending.logged.setdefault(index, []).append((term, position, own))

    def _take_from_queue(self, max_bytes: int | None = None) -> Iterator[Proposal]:
        """Removes proposals from the queue: at least one, and as many as fit into `max_bytes` or into one
        entry."""
        pending = self._pending
        bytes_left = self._core.limits.entry_bytes if max_bytes is None else max_bytes
        has_taken_any = False
        while pending.queue:
            size = len(pending.queue[0].command)
            if has_taken_any and size > bytes_left:
                return
            proposal = pending.queue.popleft()
            pending.queued_bytes -= size
            self.end_if_abandoned(proposal)
            if proposal.result is None:
                has_taken_any = proposal.left_queue = True
                bytes_left -= size
                yield proposal

    def _requeue_before(self, term: int) -> None:
        """Requeues proposals in uncommitted entries of earlier terms, after an entry of `term` was committed.

        Terms never decrease along a log, so those entries will never be committed. Without this step, proposals
        that only a deposed leader holds beyond the end of its successor's log would wait until the log reaches
        their index.
        """
        if term <= self._committed_term:
            return
        self._committed_term = term
        logged = self._pending.logged
        for index in sorted(logged, reverse=True):
            for entry_term, _, own in reversed(logged[index]):
                if entry_term < term:
                    self._requeue(own)
            logged[index] = [waiting for waiting in logged[index] if waiting[0] >= term]
            if not logged[index]:
                del logged[index]

    def _requeue(self, own: list[Proposal]) -> None:
        """Puts commands that certainly had no effect back at the head of the queue.

        A membership change fails instead.
        """
        for proposal in reversed(own):
            if proposal.change is not None:
                self.end(proposal, NotCommitted("another leader's entry replaced it; try again"))
            elif proposal.result is None:
                proposal.left_queue = False
                self._pending.queue.appendleft(proposal)
                self._pending.queued_bytes += len(proposal.command)

    def _end_all(self, own: list[Proposal], result: ConsensusError) -> None:
        for proposal in own:
            self.end(proposal, result)

    def end_if_abandoned(self, proposal: Proposal) -> None:
        """Ends a proposal that is in no log, if its caller has cancelled or timed out."""
        if proposal.is_abandoned():
            self.end(proposal, NotCommitted("its caller gave up before it entered the log"))

    def end(self, proposal: Proposal, result: bytes | ConsensusError) -> None:
        """Sets the result, unless the proposal already has one."""
        if proposal.result is None:
            proposal.result = result
            self.ended.append(proposal)
