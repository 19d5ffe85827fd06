"""Restricts a witness to voting, even if it runs other code, by deciding which of its messages count.

A witness never leads, so no entry, snapshot, commit index or read index is accepted from it. The only commands
that it may propose are reports about itself. Dropping its other messages is always safe in Raft.

Since a witness cannot be elected, another voter must have a log that the witness can vote for. So a witness gets
entries last (`witness_lag`). If that other voter was nevertheless far behind when the leader was lost, nobody can
win an election. The witness's pre-votes reveal this. An operator may then trust the witness to lead once, until
another voter has caught up and taken over.
"""

from collections.abc import Callable

from qkms_node.consensus.model import messages as m
from qkms_node.consensus.raft.core import Core
from qkms_node.consensus.raft.proposals import NOT_A_REPORT

IsReport = Callable[[str, bytes], bool]
"""Whether a witness may propose a command. Runs on the engine's thread, and must not raise."""

MAX_TERM_STEP = 2**10
"""How far one message of a witness raises the term."""
DEPOSE_EVERY_S = 30.0
"""How often a witness's term may depose a leader."""
TRUST_S = 60.0
"""How long a trusted witness has to win its election."""
_REPORT_EVERY_S = 10.0
_STUCK_TIMEOUTS = 3
_NEVER = float("-inf")


class Witnesses:
    """Screens the messages of `core.witnesses`, and sets `core.trusted_witness`."""

    def __init__(self, core: Core, is_report: IsReport) -> None:
        self._core = core
        self._is_report = is_report
        self._raised_at = self._reported_at = self._trusted_until = _NEVER
        self._had_leader_at = core.now()
        self._longer_log = "", _NEVER  # the witness that has last reported one, and when

    def admit(self, peer: str, message: m.Message) -> bool:
        """Returns whether to handle a message of a member that only votes. Unlisted kinds are refused."""
        core = self._core
        match message:
            case m.AppendResponse() | m.SnapshotResponse() | m.ProbeResponse() | m.PreVoteResponse() | m.Vote():
                return message.term <= core.term or self._adopt_term(message.term)
            case m.ReadIndex() | m.Ping() | m.Pong() | m.KnownMembers():
                return True
            case m.Clock() | m.DiskStatus() | m.Pausing() | m.Started():
                return True
            case m.PreVote(last_term=0):
                return True  # the answer only confirms an empty log (`bootstrap`)
            case m.PreVote():
                if (message.last_term, message.last_index) > (core.last_term, core.last_index):
                    self._longer_log = peer, core.now()
                return False
            case m.Forward():
                if core.leader != core.id or all(self._is_report(peer, each) for each in message.commands):
                    return True
                core.send(peer, m.ForwardResponse(message.seq, NOT_A_REPORT, 0, 0, 0))
        if core.now() >= self._reported_at + _REPORT_EVERY_S:
            self._reported_at = core.now()
            core.report("consensus.witness_refused", peer=peer, kind=type(message).__name__)
        return False

    def _adopt_term(self, term: int) -> bool:
        """Moves towards the higher term in a witness's message, at a limited rate. Returns True if it was reached.

        The limit keeps a faulty witness from deposing one leader after another. An honest witness has a higher
        term only after a failed election, which is rare, so the delay does little harm.
        """
        core = self._core
        pause_s = core.timing.election_timeout_max_s if core.leader is None else DEPOSE_EVERY_S
        if core.now() >= self._raised_at + pause_s:
            self._raised_at = core.now()
            core.set_term(min(term, core.term + MAX_TERM_STEP), None)
            core.follow(None)
        return term == core.term

    @property
    def ahead(self) -> str:
        """The witness whose longer log has kept a connected majority from electing a leader; empty if none."""
        core = self._core
        (witness, reported_at) = self._longer_log
        if core.leader is not None or not core.only_votes(witness) or witness not in core.connected:
            return ""
        since = core.now() - _STUCK_TIMEOUTS * core.timing.election_timeout_max_s
        may_win = core.members.is_voter and core.id not in core.witnesses and not core.journal.newcomer.active
        has_majority = core.members.is_quorum({core.id, *core.connected})
        return witness if may_win and has_majority and self._had_leader_at < since < reported_at else ""

    def trust(self, witness: str) -> None:
        """Lets the witness lead once, if it is still ahead, and tells the other members."""
        if witness == self.ahead:
            self.on_trust(self._core.id, m.TrustWitness(witness))
            for peer in sorted(self._core.connected):
                self._core.send(peer, m.TrustWitness(witness))

    def on_trust(self, peer: str, message: m.TrustWitness) -> None:
        core = self._core
        if core.leader is None and peer not in core.witnesses:
            core.trusted_witness = message.witness
            self._trusted_until = core.now() + TRUST_S
            core.report("consensus.witness_trusted", witness=message.witness, by=peer)

    def step(self) -> None:
        """Ends the trust as soon as another member leads, or when the time is over and the witness does not."""
        core = self._core
        leader = self._core.leader
        if leader is not None:
            self._had_leader_at = core.now()
        if core.trusted_witness in (None, leader):
            return
        if leader is not None or core.now() > self._trusted_until:
            core.report("consensus.witness_trust_ended", witness=core.trusted_witness)
            core.trusted_witness = None
