"""The leader's side of read barriers: rounds of probes that confirm its leadership.

The leader sends probes of its term after the request arrived. Once a majority has answered, the commit index
noted before sending is a safe read index, provided the leader's first entry of the term is committed. Nothing is
written.
"""

from collections import deque

from qkms_node.consensus.model.messages import Probe, ProbeResponse
from qkms_node.consensus.model.replica import Role
from qkms_node.consensus.raft.core import Core


class Rounds:
    """Current rounds and the requests waiting for them. Requests that arrive during a round share the next one."""

    def __init__(self, core: Core) -> None:
        self._core = core
        self._seq = 0
        self._sent_at = float("-inf")
        self._waiting: list[tuple[str, int]] = []
        self._patient: list[tuple[str, int]] = []
        self._rounds: deque[tuple[int, int, list[tuple[str, int]]]] = deque()  # (seq, commit index, requests)
        self._answered: dict[str, int] = {}
        self.confirmed: list[tuple[str, int, int]] = []  # (requesting node, its request number, index)

    def ask(self, asker: str, number: int, *, patient: bool) -> None:
        """Takes a request from this node or a follower."""
        (self._patient if patient else self._waiting).append((asker, number))

    def step(self) -> None:
        """Starts a round when requests wait, and repeats one that takes too long."""
        core = self._core
        if not (self._waiting or self._patient or self._rounds):
            return
        if core.role is not Role.LEADER or core.commit_index < core.no_op_index:
            return
        overdue = core.now() - self._sent_at > core.timing.heartbeat_s
        # In a tick that sends to peers anyway, a probe costs no extra packet.
        wanted = self._waiting or (self._patient and (core.speaks_to_any() or core.members.is_alone))
        if wanted and (not self._rounds or overdue):
            requests = self._waiting + self._patient
            self._waiting = []
            self._patient = []
            self._rounds.append((self._seq + 1, core.commit_index, requests))
            self._probe()
        elif self._rounds and overdue:
            self._probe()
        self._finish()

    def on_answer(self, peer: str, message: ProbeResponse) -> None:
        self._answered[peer] = max(min(message.seq, self._seq), self._answered.get(peer, 0))

    def end(self) -> list[tuple[str, int]]:
        """Called when this node stops leading; returns the unanswered requests."""
        under_way = [request for _, _, requests in self._rounds for request in requests]
        left = self._waiting + self._patient + under_way
        self._waiting = []
        self._patient = []
        self._answered = {}
        self._rounds.clear()
        return left

    def _probe(self) -> None:
        core = self._core
        self._seq += 1
        self._sent_at = core.now()
        for peer in core.members.other_voters:
            core.send(peer, Probe(core.term, self._seq))

    def _finish(self) -> None:
        core = self._core
        while self._rounds:
            seq, index, requests = self._rounds[0]
            if not core.members.is_quorum({core.id, *(p for p, last in self._answered.items() if last >= seq)}):
                return
            self._rounds.popleft()
            self.confirmed += [(asker, number, index) for asker, number in requests]
