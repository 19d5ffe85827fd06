"""Membership changes in the engine: one at a time, effective when appended, and kept over a restart."""

from pathlib import Path

import pytest

from consensus_rigs.single_member import Member, entry
from qkms_node.consensus.model.change_rules import Change
from qkms_node.consensus.model.configuration import Configuration
from qkms_node.consensus.model.entries import Entry, encode_configuration
from qkms_node.consensus.model.messages import (
    Append,
    AppendResponse,
    ChangeRequest,
    ChangeResponse,
    TimeoutNow,
    Vote,
)
from qkms_node.consensus.model.replica import ChangeRefused, NotCommitted, Role
from qkms_node.consensus.raft.proposals import Proposal

pytestmark = pytest.mark.usefixtures("clock")

FAR = float("inf")
TWO = Configuration({"n1": "n1:1", "n2": "n2:1"})
FOUR = Configuration({f"n{i}": f"n{i}:1" for i in range(1, 5)})
LEARNER = Configuration({"n2": "n2:1", "n3": "n3:1"}, {"n1": "n1:1"})


def placed(configuration: Configuration, index: int, term: int = 1) -> Entry:
    return encode_configuration(configuration), index, term


def follower(folder: Path, *entries: Entry) -> Member:
    """Returns a follower with these entries from n2, the leader of term 1."""
    member = Member(folder)
    member.raft.receive("n2", Append(1, 1, 1, 0, 1, list(entries)))
    member.raft.tick()
    return member


def leading(folder: Path) -> Member:
    """Returns the leader of term 2 of three members; n2 has acknowledged its first entries."""
    member = Member(folder, entries=1)
    member.stand()
    member.raft.receive("n2", Vote(2, True))
    acknowledge(member, "n2")
    assert member.role() is Role.LEADER
    return member


def acknowledge(member: Member, peer: str) -> None:
    """Acknowledges all entries for `peer`."""
    core = member.raft.core
    member.raft.tick()
    seq = max(m.seq for to, m in member.sent if to == peer and isinstance(m, Append))
    member.raft.receive(peer, AppendResponse(core.term, seq, True, core.last_index))
    member.raft.tick()


def ask(member: Member, change: Change) -> Proposal:
    proposal = Proposal(b"", FAR, None, change)
    member.raft.propose(proposal)
    return proposal


def configuration(member: Member) -> Configuration:
    return member.raft.core.members.configuration


def test_a_configuration_takes_effect_when_appended_and_is_undone_when_truncated(tmp_path: Path) -> None:
    member = follower(tmp_path, entry(2, 1), placed(TWO, 3))
    assert configuration(member) == TWO
    member.raft.receive("n3", Append(2, 1, 2, 1, 1, [entry(3, 2)]))
    assert set(configuration(member).voters) == {"n1", "n2", "n3"}


def test_after_a_restart_the_log_overrides_the_operators_list(tmp_path: Path) -> None:
    follower(tmp_path, placed(FOUR, 2))
    assert configuration(Member(tmp_path)) == FOUR


def test_a_learner_never_stands_for_election(tmp_path: Path) -> None:
    member = follower(tmp_path, placed(LEARNER, 2))
    member.raft.core.elect_now()
    member.raft.tick()
    assert member.role() is Role.FOLLOWER
    member.raft.receive("n2", Append(1, 2, 2, 1, 2, []))
    member.raft.receive("n2", TimeoutNow(1))
    member.raft.tick()
    assert member.role() is Role.FOLLOWER
    assert member.raft.core.term == 1


def test_votes_and_acknowledgements_of_learners_do_not_count(tmp_path: Path) -> None:
    with_learners = Configuration({"n1": "n1:1", "n2": "n2:1"}, {"n3": "n3:1", "n4": "n4:1"})
    member = follower(tmp_path, placed(with_learners, 2))
    member.stand()
    member.raft.receive("n3", Vote(2, True))
    member.raft.receive("n4", Vote(2, True))
    assert member.role() is Role.CANDIDATE
    member.raft.receive("n2", Vote(2, True))
    member.raft.tick()
    acknowledge(member, "n3")
    assert member.raft.core.commit_index < member.raft.core.last_index
    acknowledge(member, "n2")
    assert member.raft.core.commit_index == member.raft.core.last_index


def test_founding_a_cluster_requires_every_member(tmp_path: Path) -> None:
    """Two members with empty disks must not found a second cluster beside a third that still has its log."""
    member = Member(tmp_path)
    member.stand()
    member.raft.receive("n2", Vote(1, True))
    assert member.role() is Role.CANDIDATE
    member.raft.receive("n3", Vote(1, True))
    assert member.role() is Role.LEADER


def test_the_founder_writes_the_operators_list_into_the_log(tmp_path: Path) -> None:
    member = Member(tmp_path)
    member.stand()
    for peer in ("n2", "n3"):
        member.raft.receive(peer, Vote(1, True))
    assert member.raft.core.members.log.newest.index == member.raft.core.last_index == 3


def test_a_change_requires_the_previous_one_to_be_committed(tmp_path: Path) -> None:
    """Defect E: two uncommitted configurations never decide at the same time."""
    member = leading(tmp_path)
    first = ask(member, Change("add_learner", "n4", "n4:1"))
    second = ask(member, Change("add_learner", "n5", "n5:1"))
    assert isinstance(second.result, NotCommitted)
    assert "not committed yet" in str(second.result)
    acknowledge(member, "n2")
    assert isinstance(first.result, bytes)
    assert ask(member, Change("add_learner", "n5", "n5:1")).result is None


def test_a_change_requires_a_committed_entry_of_the_leaders_term(tmp_path: Path) -> None:
    """Otherwise two leaders could each commit a change unknown to the other (Ongaro, 2015)."""
    member = Member(tmp_path, entries=1)
    member.stand()
    member.raft.receive("n2", Vote(2, True))
    refused = ask(member, Change("add_learner", "n4", "n4:1")).result
    assert type(refused) is NotCommitted


def test_repeating_a_change_succeeds(tmp_path: Path) -> None:
    member = leading(tmp_path)
    for _ in range(2):
        proposal = ask(member, Change("add_learner", "n4", "n4:1"))
        acknowledge(member, "n2")
        assert isinstance(proposal.result, bytes)
    assert set(configuration(member).learners) == {"n4"}


def test_a_lagging_learner_is_not_promoted(tmp_path: Path) -> None:
    member = leading(tmp_path)
    ask(member, Change("add_learner", "n4", "n4:1"))
    acknowledge(member, "n2")
    lagging = ask(member, Change("promote", "n4")).result
    assert type(lagging) is NotCommitted
    assert "has not caught up" in str(lagging)
    member.raft.peer_connected("n4")
    acknowledge(member, "n4")
    promoted = ask(member, Change("promote", "n4"))
    acknowledge(member, "n2")
    assert promoted.result is None  # of four voters, two hold it
    acknowledge(member, "n4")
    assert isinstance(promoted.result, bytes)


@pytest.mark.parametrize(
    ("change", "why"),
    [(Change("remove", "n1"), "transfer leadership first"), (Change("promote", "n7"), "add it as a learner")],
)
def test_impossible_changes_are_refused(tmp_path: Path, change: Change, why: str) -> None:
    refused = ask(leading(tmp_path), change).result
    assert isinstance(refused, ChangeRefused)
    assert why in str(refused)


def test_a_removal_that_leaves_no_connected_majority_is_refused(tmp_path: Path) -> None:
    """n3 is down; without n2, half of the voters would be."""
    member = leading(tmp_path)
    member.raft.peer_disconnected("n3")
    refused = ask(member, Change("remove", "n2")).result
    assert isinstance(refused, ChangeRefused)
    assert "no majority is connected" in str(refused)


def test_a_removal_that_relies_on_a_lagging_voter_is_refused(tmp_path: Path) -> None:
    """n3 is connected but has not acknowledged anything yet: it may have lost its disk."""
    refused = ask(leading(tmp_path), Change("remove", "n2")).result
    assert isinstance(refused, ChangeRefused)
    assert "catch up" in str(refused)


def test_a_follower_refuses_a_forwarded_change(tmp_path: Path) -> None:
    member = follower(tmp_path, entry(2, 1))
    member.raft.receive("n3", ChangeRequest(4, Change("remove", "n2")))
    member.raft.tick()
    answer = member.last(ChangeResponse)
    assert isinstance(answer, ChangeResponse)
    assert "no longer the leader" in answer.problem


def test_a_removed_member_is_told_and_then_dropped(tmp_path: Path) -> None:
    member = leading(tmp_path)
    ask(member, Change("remove", "n3"))
    acknowledge(member, "n2")
    told = [m for to, m in member.sent if to == "n3" and isinstance(m, Append)]
    assert told[-1].commit_index <= member.raft.core.commit_index
    before = len(member.sent)
    member.raft.tick()
    member.raft.leading.heartbeat()
    member.raft.tick()
    assert {to for to, m in member.sent[before:] if isinstance(m, Append)} == {"n2"}


def test_the_last_remaining_voter_commits_only_durable_entries(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    member = Member(tmp_path, entries=1, names=("n1", "n2"))
    member.stand()
    member.raft.receive("n2", Vote(2, True))
    acknowledge(member, "n2")
    ask(member, Change("remove", "n2"))
    journal = member.raft.core.journal
    committed: list[bool] = []
    monkeypatch.setattr(journal, "setRaftCommitIndex", lambda index: committed.append(journal.awaits_flush))
    member.raft.tick()
    member.raft.tick()
    assert member.raft.core.commit_index == member.raft.core.last_index
    assert committed == [False]
