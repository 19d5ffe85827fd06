"""Membership changes: how they enter the log, and which peers are admitted in the meantime.

Fixes defect E of PySyncObj, where a membership change does not wait for the previous one and takes effect apart
from the log. Here a change is a log entry with the complete new configuration. The leader appends one only after
it has committed an entry of its own term and the previous change, so that two uncommitted configurations never
decide at the same time.

Members tell each other the newest configuration they know. A member with a lagging log can then admit peers that
it has not heard of yet; one of them may be its next leader. This only opens network connections. Votes and
commits depend on the log alone. A witness may be the only peer that a lagging member still knows. So its word adds
peers too, but only while there is no leader, and changes nothing about the known ones.
"""

import re
from collections.abc import Callable, Collection, Mapping
from itertools import count

from qkms.addresses import split_address
from qkms_node.consensus.model.change_rules import MAX_MEMBERS, Change, ChangeImpossible, changed
from qkms_node.consensus.model.configuration import NOBODY, Configuration, LoggedConfiguration
from qkms_node.consensus.model.entries import encode_configuration
from qkms_node.consensus.model.messages import ChangeRequest, ChangeResponse, KnownMembers
from qkms_node.consensus.model.replica import ChangeRefused, NotCommitted, OutcomeUnknown, Role
from qkms_node.consensus.raft.core import Core
from qkms_node.consensus.raft.leading import Leading
from qkms_node.consensus.raft.proposals import Proposal, Proposals

Admit = Callable[[Mapping[str, str]], None]

_HOST = re.compile(r"([\w:-]{1,63}\.)*[\w:-]{1,63}\.?", re.ASCII)


class Changes:
    """Proposes membership changes, and keeps the admitted peers in step with the log.

    Args:
        seeds: The peers to admit while this member knows no configuration, as id -> host:port.
        remembered: Further peers to admit while this member is a newcomer.
        witnesses: The members to treat as witnesses while this member is a newcomer.
    """

    def __init__(
        self,
        core: Core,
        leading: Leading,
        proposals: Proposals,
        admit: Admit,
        seeds: Mapping[str, str],
        remembered: Mapping[str, str],
        witnesses: Collection[str],
    ) -> None:
        self._core = core
        self._leading = leading
        self._proposals = proposals
        self._admit = admit
        self._seeds = seeds
        self._remembered = remembered
        self._remembered_witnesses = witnesses
        self._introduced = LoggedConfiguration(0, 0, NOBODY)  # the latest configuration received from a witness
        self._numbers = count(1)
        self._asked: dict[int, tuple[str, Proposal]] = {}  # forwarded changes: the leader asked, and the proposal
        self._told = LoggedConfiguration(0, 0, NOBODY)  # the newest configuration received from a peer
        self._announced_version = 0
        self._passed_on: LoggedConfiguration | None = None
        self._at_start: LoggedConfiguration | None = None
        self._seen = (-1, -1, -1, False, False)
        self._takes_part = False

    # Admission of peers.

    def step(self) -> None:
        """Updates admitted peers and followers to match the log; called once per tick."""
        core = self._core
        log = self._core.members.log
        is_newcomer = core.journal.newcomer.active
        is_lost = core.leader is None and self._introduced.is_newer_than(log.newest)
        seen = (log.version, log.at(core.commit_index).index, self._announced_version, is_newcomer, is_lost)
        if seen == self._seen:
            return
        self._seen = seen
        if log.newest != self._passed_on:
            self._passed_on = log.newest
            self._report()
            for peer in sorted(core.connected):
                self._announce_to(peer)
        # A member stays in until its removal is committed, so that it can learn of it.
        everyone = log.members_since(core.commit_index)
        self._at_start = self._at_start or log.newest
        if log.newest == self._at_start and set(log.newest.configuration.members) == {core.id} and not is_newcomer:
            # A survivor must not meet the members that it has given up. Their leader would overwrite its log.
            everyone = dict(log.newest.configuration.members)
        self._leading.set_followers(sorted(peer for peer in everyone if peer != core.id))
        known = self._told.configuration.members if self._told.is_newer_than(log.newest) else {}
        admitted = {**known, **everyone} or self._seeds
        if is_newcomer:
            # Its log replays old configurations, whose members may be gone or have moved.
            admitted = {**admitted, **self._remembered, **self._told.configuration.members}
        introduced = self._introduced.configuration if is_lost else NOBODY
        core.witnesses = self._find_witnesses(is_newcomer).union(set(introduced.witnesses) - admitted.keys())
        self._admit({**introduced.members, **admitted})
        if self._takes_part and core.id not in everyone:
            core.report("consensus.removed", index=log.newest.index)
        self._takes_part = core.id in everyone

    def _find_witnesses(self, is_newcomer: bool) -> frozenset[str]:
        """Returns the members that count as witnesses now.

        A witness may be removed, and its id given to an ordinary member. So for each id, the newest configuration
        that contains it decides.
        """
        log = self._core.members.log
        found = set(self._remembered_witnesses if is_newcomer else ())
        for each in log.since(self._core.commit_index):
            # A newcomer replays configurations from before the marks.
            found = found.difference(() if is_newcomer else each.members).union(each.witnesses)
        if is_newcomer or self._told.is_newer_than(log.newest):
            told = self._told.configuration
            found = found.difference(told.members).union(told.witnesses)
        return frozenset(found)

    def _report(self) -> None:
        newest = self._core.members.log.newest
        members = newest.configuration
        voters, learners, witnesses = map(" ".join, (members.voters, members.learners, members.witnesses))
        self._core.report(
            "consensus.members", voters=voters, learners=learners, witnesses=witnesses, index=newest.index
        )

    def peer_connected(self, peer: str) -> None:
        self._announce_to(peer)

    def _announce_to(self, peer: str) -> None:
        newest = self._core.members.log.newest
        if newest.index:
            self._core.send(peer, KnownMembers(newest))

    def on_known_members(self, peer: str, message: KnownMembers) -> None:
        if self._core.only_votes(peer):
            members = message.newest.configuration.members
            if len(members) <= MAX_MEMBERS and all(map(_can_dial, members.values())):
                self._introduced = message.newest
                self._announced_version += 1
        elif message.newest.is_newer_than(self._told):
            self._told = message.newest
            self._announced_version += 1

    # Changes.

    def propose(self, proposal: Proposal, change: Change) -> None:
        """Takes a change from a caller of this node; the answer is the new configuration, encoded."""
        core = self._core
        self._proposals.end_if_abandoned(proposal)
        if proposal.result is not None:
            return
        self._proposals.watch(proposal)
        if core.role is Role.LEADER:
            try:
                index = self._enter(change)
            except NotCommitted as refusal:
                self._proposals.end(proposal, refusal)
            else:
                self._proposals.expect(proposal, index, core.term)
        elif core.leader is not None and core.leader in core.connected:
            number = next(self._numbers)
            self._asked[number] = core.leader, proposal
            proposal.left_queue = True
            core.send(core.leader, ChangeRequest(number, change))
        else:
            self._proposals.end(proposal, NotCommitted("there is no known leader; try again"))

    def on_change_request(self, peer: str, message: ChangeRequest) -> None:
        try:
            index = self._enter(message.change)
        except NotCommitted as refusal:
            answer = ChangeResponse(message.seq, str(refusal), isinstance(refusal, ChangeRefused), 0, 0)
        else:
            answer = ChangeResponse(message.seq, "", False, index, self._core.term)
        self._core.send(peer, answer)

    def on_change_answer(self, message: ChangeResponse) -> None:
        _, proposal = self._asked.pop(message.seq, ("", None))
        if proposal is None:
            return
        if message.problem:
            kind = ChangeRefused if message.refused else NotCommitted
            self._proposals.end(proposal, kind(message.problem))
        else:
            self._proposals.expect(proposal, message.index, message.index_term)

    def lost(self, peer: str) -> None:
        """Ends the changes forwarded to `peer`, whose connection is lost."""
        for number in [n for n, (asked, _) in self._asked.items() if asked == peer]:
            _, proposal = self._asked.pop(number)
            self._proposals.end(proposal, OutcomeUnknown(f"{peer} disconnected before it answered"))

    def bootstrap(self) -> None:
        """As the first leader, writes the operator's list of members into a log that has no configuration."""
        if self._core.members.log.newest.index == 0:
            self._append(self._core.members.configuration)

    def _enter(self, change: Change) -> int:
        """Appends the change and returns the index of its entry. Raises NotCommitted or ChangeRefused."""
        core = self._core
        newest = core.members.log.newest
        if core.role is not Role.LEADER:
            raise NotCommitted("this node is no longer the leader; try again")
        if core.commit_index < max(core.no_op_index, newest.index):
            raise NotCommitted(f"the previous change (entry {newest.index}) is not committed yet; try again")
        if self._leading.transferring:
            raise NotCommitted("a leadership transfer is in progress; try again")
        try:
            after = changed(newest.configuration, change)
        except ChangeImpossible as problem:
            raise ChangeRefused(str(problem)) from None
        if after != newest.configuration:
            self._check_prudent(change, after)
        return self._append(after)

    def _check_prudent(self, change: Change, after: Configuration) -> None:
        core = self._core
        member = change.member
        if change.kind in ("remove", "mark_witness") and member == core.id:
            raise ChangeRefused(f"{member} is the leader; transfer leadership first")
        if change.kind == "promote" and not self._leading.is_caught_up(member):
            raise NotCommitted(f"{member} has not caught up with the log yet; try again later")
        if change.kind == "mark_witness":
            return  # the majorities stay as they are
        if not after.is_quorum({core.id, *filter(self._leading.is_caught_up, after.voters)}):
            raise ChangeRefused(
                f"it would leave the voters {', '.join(after.voters)}, of which no majority is connected and "
                "up to date; restart those that are down and let the others catch up first"
            )

    def _append(self, configuration: Configuration) -> int:
        core = self._core
        index = core.last_index + 1
        core.append([(encode_configuration(configuration), index, core.term)])
        return index


def _can_dial(address: str) -> bool:
    """Returns whether an address is well-formed.

    The resolver raises an exception for any other address, which would stop the engine.
    """
    try:
        return _HOST.fullmatch(split_address(address)[0]) is not None
    except ValueError:
        return False
