"""Tracks proposals into the log and back; each gets exactly one outcome.

Fixes defect K of PySyncObj: some callbacks never fire, and some outcomes are reported as definite although they
are not. A proposal certainly has no effect while it waits in this node's queue, when the leader reports that it
did not append it, or when another entry was committed at its index. In all other cases without an answer, its
outcome is unknown.

Proposals are combined: the leader forms one entry from all that are waiting, and a follower forwards all that
are waiting in one message. Both hold back while enough is in transit, so that the next entry carries more.
"""

import heapq
from collections import deque
from collections.abc import Iterator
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
    """A command or a membership change from a caller of this node. `result` is set when it has ended."""

    command: bytes
    deadline: float
    ticket: object
    change: Change | None = None
    left_queue: bool = False
    result: bytes | ConsensusError | None = None


@dataclass(frozen=True, slots=True)
class Group:
    """Commands that enter the log together. `origin`: follower and sequence number; None for this node's own."""

    commands: list[bytes]
    own: list[Proposal]
    origin: tuple[str, int] | None


@dataclass
class Book:
    """Pending proposals: queued, forwarded (by sequence number), or in the log (by index)."""

    queue: deque[Proposal] = field(default_factory=deque)
    queued_bytes: int = 0
    received: deque[Group] = field(default_factory=deque)
    forwarded: dict[int, tuple[str, list[Proposal]]] = field(default_factory=dict)
    logged: dict[int, list[tuple[int, int, list[Proposal]]]] = field(default_factory=dict)


class Proposals:
    """All proposals of this node's callers, and those that followers forwarded to it."""

    def __init__(self, core: Core) -> None:
        self._core = core
        self._book = Book()
        self._deadlines: list[tuple[float, int, Proposal]] = []
        self._numbers = count(1)
        self.ended: list[Proposal] = []
        self.awaited: dict[str, int] = {}  # follower -> the last entry with commands from it
        self.disk_full = False
        self._committed_term = 0
        self._leader: tuple[str | None, float] = (None, 0.0)

    def add(self, proposal: Proposal) -> None:
        """Takes a proposal from a caller of this node."""
        limits = self._core.limits
        book = self._book
        size = len(proposal.command)
        if size > limits.command_bytes:
            self.end(
                proposal, NotCommitted(f"the command has {size} bytes; the maximum is {limits.command_bytes}")
            )
        elif len(book.queue) >= limits.queued_commands or book.queued_bytes + size > limits.queued_bytes:
            self.end(proposal, NotCommitted("this node has too many waiting proposals; try again later"))
        elif self.disk_full and self._core.role is Role.LEADER:
            self.end(proposal, NotCommitted(_REFUSALS[DISK_FULL]))
        else:
            book.queue.append(proposal)
            book.queued_bytes += size
            self.watch(proposal)

    def watch(self, proposal: Proposal) -> None:
        """Makes `expire` end the proposal after its deadline."""
        heapq.heappush(self._deadlines, (proposal.deadline, next(self._numbers), proposal))

    def expect(self, proposal: Proposal, index: int, term: int) -> None:
        """Records that the entry (`index`, `term`) carries only this proposal."""
        proposal.left_queue = True
        self._await_entry(index, term, 0, [proposal])

    @property
    def any_queued(self) -> bool:
        """True while commands of this node's callers are neither in the log nor forwarded."""
        return bool(self._book.queue)

    def forward(self) -> None:
        """As a follower, forwards waiting proposals to the leader."""
        core = self._core
        book = self._book
        leader = core.leader
        if not book.queue or leader is None or leader not in core.connected:
            return
        # Groups whose callers have all given up must not block others.
        book.forwarded = {
            number: (target, own)
            for number, (target, own) in book.forwarded.items()
            if any(proposal.result is None for proposal in own)
        }
        under_way = sum(target == leader for target, _ in book.forwarded.values())
        for _ in range(under_way, core.limits.forwards_in_flight):
            own = list(self._take_own())
            if not own:
                return
            number = next(self._numbers)
            book.forwarded[number] = leader, own
            core.send(leader, Forward(number, [p.command for p in own]))

    def take_groups(self, max_bytes: int) -> list[Group]:
        """As the leader, returns the groups for the next entry."""
        book = self._book
        groups: list[Group] = []
        size = 0
        while book.received:
            more = sum(map(len, book.received[0].commands))
            if groups and size + more > max_bytes:
                return groups
            size += more
            groups.append(book.received.popleft())
        if self.disk_full:  # these came before this node led
            self._end_all(list(self._take_own(book.queued_bytes)), NotCommitted(_REFUSALS[DISK_FULL]))
        own = list(self._take_own(max_bytes - size)) if size < max_bytes else []
        if own:
            groups.append(Group([p.command for p in own], own, None))
        return groups

    def entered(self, index: int, term: int, groups: list[Group]) -> None:
        """Records that the groups form, in this order, the entry (`index`, `term`)."""
        position = 0
        for group in groups:
            if group.origin is None:
                self._book.logged.setdefault(index, []).append((term, position, group.own))
            else:
                peer, number = group.origin
                self.awaited[peer] = index
                self._core.send(peer, ForwardResponse(number, "", index, term, position))
            position += len(group.commands)

    def on_forward(self, peer: str, message: Forward) -> None:
        core = self._core
        book = self._book
        if core.role is not Role.LEADER:
            core.send(peer, ForwardResponse(message.seq, NOT_LEADER, 0, 0, 0))
        elif self.disk_full:
            core.send(peer, ForwardResponse(message.seq, DISK_FULL, 0, 0, 0))
        elif sum(len(g.commands) for g in book.received) >= core.limits.queued_commands:
            core.send(peer, ForwardResponse(message.seq, QUEUE_FULL, 0, 0, 0))
        else:
            book.received.append(Group(message.commands, [], (peer, message.seq)))

    def on_forward_answer(self, message: ForwardResponse) -> None:
        _, own = self._book.forwarded.pop(message.seq, ("", []))
        if message.refused == NOT_LEADER:
            self._requeue(own)
        elif message.refused:
            self._end_all(own, NotCommitted(_REFUSALS.get(message.refused, message.refused)))
        else:
            self._await_entry(message.index, message.index_term, message.position, own)

    def applied(self, index: int, term: int, answers: list[bytes]) -> None:
        """Ends the proposals in entry (`index`, `term`), which was committed and applied with these answers."""
        for entry_term, position, own in self._book.logged.pop(index, ()):
            if entry_term != term:
                self._requeue(own)  # another leader's entry was committed at this index, so this one never will be
                continue
            for offset, proposal in enumerate(own):
                self.end(proposal, answers[position + offset])
        self._requeue_before(term)

    def covered(self, index: int) -> None:
        """Ends the proposals in entries up to `index`: a snapshot replaced them, so their answers are lost."""
        for at in [i for i in self._book.logged if i <= index]:
            for _, _, own in self._book.logged.pop(at):
                self._end_all(own, OutcomeUnknown("a snapshot replaced its log entry before it was answered"))
        term = self._core.term_at(index)
        assert term is not None
        self._requeue_before(term)

    def stopped_leading(self) -> None:
        """Returns forwarded groups that are not in the log yet to the followers they came from."""
        self.awaited.clear()
        while self._book.received:
            origin = self._book.received.popleft().origin
            assert origin is not None
            self._core.send(origin[0], ForwardResponse(origin[1], NOT_LEADER, 0, 0, 0))

    def lost(self, peer: str) -> None:
        """Ends the proposals forwarded to `peer`, whose connection is lost: they may or may not be in its log."""
        book = self._book
        book.received = deque(g for g in book.received if g.origin is None or g.origin[0] != peer)
        for number in [n for n, (target, _) in book.forwarded.items() if target == peer]:
            self._end_all(book.forwarded.pop(number)[1], OutcomeUnknown(f"{peer} disconnected before it answered"))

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
        book = self._book
        while book.queue and book.queue[0].result is not None:
            book.queued_bytes -= len(book.queue.popleft().command)

    def _give_up_on_deposed(self) -> None:
        """Ends proposals that were forwarded to a deposed leader and are still unanswered.

        If the old leader is reachable, it answers soon. Otherwise its log may or may not contain them. Callers
        can retry now, long before the silent connection counts as lost.
        """
        core = self._core
        forwarded = self._book.forwarded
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
            self._book.logged.setdefault(index, []).append((term, position, own))

    def _take_own(self, max_bytes: int | None = None) -> Iterator[Proposal]:
        book = self._book
        disk_space = self._core.limits.entry_bytes if max_bytes is None else max_bytes
        taken = False
        while book.queue:
            size = len(book.queue[0].command)
            if taken and size > disk_space:
                return
            proposal = book.queue.popleft()
            book.queued_bytes -= size
            if proposal.result is None:
                taken = proposal.left_queue = True
                disk_space -= size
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
        logged = self._book.logged
        for index in sorted(logged, reverse=True):
            for entry_term, _, own in reversed(logged[index]):
                if entry_term < term:
                    self._requeue(own)
            logged[index] = [waiting for waiting in logged[index] if waiting[0] >= term]
            if not logged[index]:
                del logged[index]

    def _requeue(self, own: list[Proposal]) -> None:
        for proposal in reversed(own):
            if proposal.change is not None:
                self.end(proposal, NotCommitted("another leader's entry replaced it; try again"))
            elif proposal.result is None:
                proposal.left_queue = False
                self._book.queue.appendleft(proposal)
                self._book.queued_bytes += len(proposal.command)

    def _end_all(self, own: list[Proposal], result: ConsensusError) -> None:
        for proposal in own:
            self.end(proposal, result)

    def end(self, proposal: Proposal, result: bytes | ConsensusError) -> None:
        """Sets the result, unless the proposal already has one."""
        if proposal.result is None:
            proposal.result = result
            self.ended.append(proposal)
