"""Elections: pre-votes, votes and leadership transfers.

Fixes two defects of PySyncObj: without pre-votes a rejoining node deposes a healthy leader (M), and votes are
counted without identifying the voter (L). Here an election starts only after a majority has confirmed in a
pre-vote that it would grant its votes and hears no leader. A node that hears a live leader neither grants a vote
nor adopts the candidate's term.

Between distant voters, pre-votes overlap, and their elections would split the votes. So a voter that grants a
pre-vote yields: it restarts its timeout, and gives up its own pre-vote if the other has a longer log or, with
equal logs, the lower id. It yields to each voter once, because that one may be unable to reach a majority.
A witness, or a node whose event loop hangs, lets the first timeout pass, so that another voter usually wins. Once
the configuration marks a witness, it cannot win (`witnesses`).

The voters may be missing from the configuration that this member knows: the candidate counts votes by its own
configuration, which may be newer.
"""

from typing import Any

from qkms_node.consensus.journal.newcomer import Newcomer
from qkms_node.consensus.model.messages import PreVote, PreVoteResponse, RequestVote, Started, TimeoutNow, Vote
from qkms_node.consensus.model.replica import Role
from qkms_node.consensus.raft.bootstrap import Bootstrap
from qkms_node.consensus.raft.core import Core

NEVER = float("-inf")


class Elections:
    """Votes cast by this node and for this node."""

    def __init__(self, core: Core, newcomer: Newcomer, bootstrap: Bootstrap) -> None:
        self._core = core
        self._bootstrap = bootstrap
        self._newcomer = newcomer
        self._heard_leader_at = NEVER
        self._last_leader: str | None = None
        self._proposed = 0  # the term of the current pre-vote
        self._pre_votes: set[str] = set()
        self._votes: set[str] = set()
        self._yielded_to: set[str] = set()  # since the last leader or term
        self._approved_until = NEVER
        self._transfer = False
        self._is_announced = bootstrap.is_permitted or not newcomer.active or bool(core.last_term)

    def heard_leader(self) -> None:
        """Called when the leader of the current term sent a message, before the response."""
        self._announce()
        self._heard_leader_at = self._core.now()
        self._last_leader = self._core.leader
        if self._transfer and self.approved:
            return
        self._approved_until = NEVER
        self._proposed = 0
        self._yielded_to.clear()
        self._core.postpone_election(self._core.near_timing)

    @property
    def silent_leader(self) -> str | None:
        """The last leader that this member has followed, if it has not heard it for an election timeout."""
        silent_s = self._core.now() - self._heard_leader_at
        return self._last_leader if silent_s >= self._core.near_timing.election_timeout_min_s else None

    def lost(self, peer: str) -> None:
        """Called when the connection to `peer` is lost.

        If that peer was the leader, the election starts after the shortest timeout instead of a random, longer
        one.
        """
        core = self._core
        if peer == core.leader:
            timeout_s = core.near_timing.election_timeout_min_s + core.rng.uniform(0, core.timing.heartbeat_s)
            core.hasten_election(self._heard_leader_at + timeout_s)

    def greet(self, peer: str) -> None:
        """Called first when a connection to `peer` opens: both ends check whether either disk was reverted."""
        starts = self._newcomer.starts
        if self._is_announced:
            self._core.send(peer, Started(starts.latest, starts.of(peer)))

    def _announce(self) -> None:
        """Sends this member's start id to its peers, if it has withheld it so far.

        A member that waits with an empty folder withholds the id until it is about to vote or to acknowledge
        entries. Its real disk may only be unmounted. If the peers knew of this start, that disk would look
        reverted when it returns, although it has lost nothing.
        """
        if not self._is_announced:
            self._is_announced = True
            for peer in sorted(self._core.connected):
                self.greet(peer)

    def on_started(self, peer: str, message: Started) -> None:
        if self._newcomer.is_behind(message.yours):
            self._core.report("consensus.disk_went_back", peer=peer)
        self._newcomer.starts.met(peer, message.own)

    def hold(self) -> None:
        """Called before each tick of the library: starts a pre-vote when an election is due."""
        core = self._core
        if core.role is Role.LEADER or self.approved or core.now() <= core.election_deadline:
            return
        self._transfer = False
        defers = core.leader is not None and (core.is_stalled or core.id in core.no_successors)
        core.postpone_election()
        if core.role is not Role.CANDIDATE:  # a candidate still counts the votes that wait for a slow disk
            core.follow(None)
        if defers or not self._may_vote():
            return
        self._proposed = core.term + 1
        self._pre_votes = {core.id}
        if self._suffice(self._pre_votes):
            self._approve()
            return
        awaited = () if core.last_term else self._bootstrap.awaited
        for peer in sorted({*core.members.other_voters, *awaited}):
            core.send(peer, PreVote(core.term, core.last_index, core.last_term))

    def term_changed(self, vote: str | None) -> None:
        """Resets all vote counts after the term was set, with `vote` in it."""
        self._approved_until = NEVER
        self._proposed = 0
        self._pre_votes = set()
        self._yielded_to.clear()
        self._votes = {self._core.id} if vote == self._core.id else set()
        if vote is not None:
            self._announce()
            self._newcomer.bootstrapped()
        if vote != self._core.id:
            self._transfer = False

    def request(self, message: dict[str, Any]) -> RequestVote:
        """Converts the library's vote request to a `RequestVote`."""
        return RequestVote(message["term"], message["last_log_index"], message["last_log_term"], self._transfer)

    def on_pre_vote(self, peer: str, message: PreVote) -> None:
        core = self._core
        proposed = message.term + 1
        granted = proposed > core.term and self._is_current(message) and not self._leader_lives()
        core.send(peer, PreVoteResponse(core.term, proposed, granted))
        if granted and peer not in self._yielded_to and not self.approved and not self._precedes(peer, message):
            self._yielded_to.add(peer)
            self._proposed = 0
            core.postpone_election()

    def _precedes(self, peer: str, message: PreVote) -> bool:
        """Returns True if this member's own pre-vote is under way, and takes precedence over that of `peer`.

        It does if both logs end with the same entry, and this member has the lower id.
        """
        core = self._core
        same_log = (message.last_term, message.last_index) == (core.last_term, core.last_index)
        return self._proposed > message.term and same_log and core.id < peer

    def on_pre_vote_answer(self, peer: str, message: PreVoteResponse) -> None:
        core = self._core
        if not message.granted or message.proposed != self._proposed or core.role is Role.LEADER:
            return
        self._pre_votes.add(peer)
        self._bootstrap.confirm_empty(peer)
        if self._suffice(self._pre_votes):
            self._approve()

    def on_request_vote(self, peer: str, message: RequestVote) -> None:
        core = self._core
        if self._leader_lives() and not message.transfer:
            return
        if message.term > core.term:
            core.set_term(message.term, None)
            core.follow(None)
        free = core.voted_for in (None, peer)
        granted = message.term == core.term and core.role is not Role.LEADER and free and self._is_current(message)
        if granted:
            core.set_term(core.term, peer)
            core.postpone_election()
        core.send(peer, Vote(core.term, granted))

    def on_vote(self, peer: str, message: Vote) -> None:
        core = self._core
        if core.role is Role.CANDIDATE and message.granted and message.term == core.term:
            self._votes.add(peer)
            if self._suffice(self._votes):
                core.win()

    def on_timeout_now(self, peer: str, message: TimeoutNow) -> None:
        core = self._core
        is_follower = core.role is Role.FOLLOWER and peer == core.leader
        if is_follower and message.term == core.term and self._may_lead() and not core.is_stalled:
            self._transfer = True
            self._approve()

    def _may_lead(self) -> bool:
        return self._may_vote() and not self._core.only_votes(self._core.id)

    def _may_vote(self) -> bool:
        """True if this member is a voter and may vote for itself.

        A newcomer may lack entries that it once acknowledged, so the same restriction applies to its own vote.
        """
        core = self._core
        return core.members.is_voter and self._newcomer.supports(core.last_term)

    def _suffice(self, votes: set[str]) -> bool:
        """True if the votes of these members make this one the leader.

        A leader with an empty log bootstraps the cluster, which requires the votes of all members. Otherwise
        members that lost their disks, or were given an incomplete list, could bootstrap a second cluster.
        """
        members = self._core.members
        if not self._may_lead():
            return False
        if self._core.last_term == 0:
            return self._bootstrap.allowed and votes >= set(members.configuration.voters)
        return members.is_quorum(votes)

    def _approve(self) -> None:
        self._proposed = 0
        self._approved_until = self._core.now() + self._core.timing.heartbeat_s
        self._core.elect_now()

    @property
    def approved(self) -> bool:
        """True while this member may start an election."""
        return self._core.now() <= self._approved_until

    def _leader_lives(self) -> bool:
        core = self._core
        if core.role is Role.LEADER:
            return True
        return core.now() - self._heard_leader_at < core.near_timing.election_timeout_min_s

    def _is_current(self, message: PreVote | RequestVote) -> bool:
        core = self._core
        if message.last_term == 0 and not self._bootstrap.allowed:
            return False
        is_current = (message.last_term, message.last_index) >= (core.last_term, core.last_index)
        return is_current and self._newcomer.supports(message.last_term)
