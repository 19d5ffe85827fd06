"""Single rules that normal delivery does not exercise: repeated votes, late entries, outdated answers."""

from pathlib import Path

import pytest

from consensus_rigs.single_member import Member, entry
from qkms_node.consensus.model.messages import (
    Append,
    AppendResponse,
    Commit,
    Forward,
    RequestVote,
    TimeoutNow,
    Vote,
)
from qkms_node.consensus.model.replica import NotCommitted, Role
from qkms_node.consensus.model.settings import Limits, SettingsRejected, Timing
from qkms_node.consensus.raft.core import ProtocolBroken
from qkms_node.consensus.raft.progress import Mode, Progress
from qkms_node.consensus.raft.proposals import Proposal

pytestmark = pytest.mark.usefixtures("clock")


def test_repeated_votes_of_one_member_count_once(tmp_path: Path) -> None:
    """Defect L: of five members, three different ones must vote."""
    member = Member(tmp_path, entries=1, names=("n1", "n2", "n3", "n4", "n5"))
    core = member.raft.core
    member.stand()
    for _ in range(3):
        member.raft.receive("n2", Vote(core.term, True))
    assert core.role is Role.CANDIDATE
    member.raft.receive("n3", Vote(core.term, True))
    assert member.raft.core.role is Role.LEADER


def test_a_vote_of_an_earlier_term_does_not_count(tmp_path: Path) -> None:
    member = Member(tmp_path)
    member.stand()
    earlier = member.raft.core.term
    member.stand()
    member.raft.receive("n2", Vote(earlier, True))
    assert member.raft.core.role is Role.CANDIDATE


def test_a_member_votes_once_per_term_and_repeats_its_answer(tmp_path: Path) -> None:
    member = Member(tmp_path)
    answers = []
    for candidate in ("n2", "n3", "n2"):
        member.raft.receive(candidate, RequestVote(5, 1, 0, False))
        member.raft.tick()
        answers.append(member.last(Vote))
    assert answers == [Vote(5, True), Vote(5, False), Vote(5, True)]


def test_the_vote_survives_a_restart(tmp_path: Path) -> None:
    member = Member(tmp_path)
    member.raft.receive("n2", RequestVote(5, 1, 0, False))
    member.raft.tick()
    again = Member(tmp_path)
    again.raft.receive("n3", RequestVote(5, 1, 0, False))
    again.raft.tick()
    assert again.last(Vote) == Vote(5, False)


def test_a_candidate_with_a_shorter_log_gets_no_vote(tmp_path: Path) -> None:
    member = Member(tmp_path, entries=3)
    member.raft.receive("n2", RequestVote(5, 3, 1, False))
    member.raft.tick()
    assert member.last(Vote) == Vote(5, False)


def test_a_newcomer_neither_votes_nor_stands_for_election(tmp_path: Path) -> None:
    """Before it lost its disk, it may have acknowledged entries that it does not have yet."""
    member = Member(tmp_path, entries=3, newcomer=True)
    member.raft.core.elect_now()
    member.raft.tick()
    assert member.sent == []
    member.raft.receive("n2", RequestVote(2, 9, 1, False))
    member.raft.tick()
    vote = member.last(Vote)
    assert isinstance(vote, Vote)
    assert not vote.granted
    member.raft.receive("n2", Append(3, 1, 4, 1, 4, []))
    member.raft.receive("n2", TimeoutNow(3))
    member.raft.tick()
    assert member.role() is Role.FOLLOWER
    assert member.raft.core.term == 3


def test_no_votes_are_granted_while_the_leader_is_alive(tmp_path: Path) -> None:
    """Defect M: even the candidate's higher term is ignored."""
    member = Member(tmp_path)
    member.raft.receive("n2", Append(3, 1, 1, 0, 1, []))
    member.raft.receive("n3", RequestVote(9, 50, 8, False))
    assert member.raft.core.term == 3
    member.raft.receive("n3", RequestVote(9, 50, 8, True))
    assert member.raft.core.term == 9


def test_an_overlapping_message_keeps_matching_entries(tmp_path: Path) -> None:
    """Defect D: a late copy of the first entries must not remove the later ones."""
    member = Member(tmp_path)
    entries = [entry(index, 3) for index in range(2, 8)]
    member.raft.receive("n2", Append(3, 1, 1, 0, 1, entries))
    member.raft.receive("n2", Append(3, 2, 1, 0, 1, entries[:2]))
    assert member.raft.core.last_index == 7


def test_conflicting_entries_are_replaced(tmp_path: Path) -> None:
    member = Member(tmp_path, entries=5)
    member.raft.receive("n2", Append(3, 1, 3, 1, 1, [entry(4, 3)]))
    assert [member.raft.core.term_at(index) for index in (3, 4, 5)] == [1, 3, None]


def test_a_leader_that_replaces_a_committed_entry_stops_this_member(tmp_path: Path) -> None:
    member = Member(tmp_path, entries=3)
    member.raft.receive("n2", Append(3, 1, 4, 1, 4, []))
    with pytest.raises(ProtocolBroken):
        member.raft.receive("n2", Append(3, 2, 2, 1, 4, [entry(3, 3)]))


def test_two_leaders_of_one_term_stop_this_member(tmp_path: Path) -> None:
    member = Member(tmp_path)
    member.raft.receive("n2", Append(3, 1, 1, 0, 1, []))
    with pytest.raises(ProtocolBroken):
        member.raft.receive("n3", Append(3, 1, 1, 0, 1, []))


def test_the_commit_index_advances_only_over_verified_entries(tmp_path: Path) -> None:
    """Defect A: the log has five entries of an old leader, of which one is verified."""
    member = Member(tmp_path, entries=5)
    member.raft.receive("n2", Append(3, 1, 2, 1, 6, []))
    assert member.raft.core.commit_index == 2
    member.raft.receive("n2", Commit(3, 6))
    assert member.raft.core.commit_index == 2


def test_a_log_that_is_too_short_answers_with_its_last_index(tmp_path: Path) -> None:
    member = Member(tmp_path, entries=2)
    member.raft.receive("n2", Append(3, 7, 9, 2, 1, [entry(10, 3)]))
    member.raft.tick()
    assert member.last(AppendResponse) == AppendResponse(3, 7, False, 3)


def test_a_deposed_leader_is_told_the_term(tmp_path: Path) -> None:
    member = Member(tmp_path)
    member.raft.receive("n2", Append(5, 1, 1, 0, 1, []))
    member.raft.receive("n3", Append(4, 1, 1, 0, 1, []))
    member.raft.tick()
    answer = member.last(AppendResponse)
    assert isinstance(answer, AppendResponse)
    assert (answer.term, answer.ok) == (5, False)


def test_entries_with_a_gap_are_rejected(tmp_path: Path) -> None:
    member = Member(tmp_path)
    member.raft.receive("n2", Append(3, 1, 1, 0, 1, [entry(2, 3), entry(4, 3)]))
    assert member.raft.core.last_index == 1


def test_peers_outside_the_configuration_do_not_count(tmp_path: Path) -> None:
    """It may lead a newer configuration, so its messages are handled, but it is not part of a majority."""
    member = Member(tmp_path, entries=1)
    member.stand()
    member.raft.receive("n9", Vote(member.raft.core.term, True))
    assert member.role() is Role.CANDIDATE
    member.raft.receive("n2", Vote(member.raft.core.term, True))
    assert member.role() is Role.LEADER
    member.raft.receive("n9", AppendResponse(member.raft.core.term, 1, True, member.raft.core.last_index))
    member.raft.tick()
    assert member.raft.core.commit_index == 1


def test_a_follower_refuses_forwarded_commands(tmp_path: Path) -> None:
    member = Member(tmp_path)
    member.raft.receive("n2", Forward(1, [b"command"]))
    member.raft.tick()
    assert member.raft.core.last_index == 1


def test_abandoned_forwards_do_not_block_others(tmp_path: Path) -> None:
    """Defect K: four groups are unanswered; the fifth must still be sent."""
    member = Member(tmp_path)
    member.raft.receive("n2", Append(3, 1, 1, 0, 1, []))
    for number in range(Limits().forwards_in_flight):
        member.raft.proposals.add(Proposal(b"given up", number, None))
        member.raft.proposals.forward()
    member.raft.proposals.expire()
    member.raft.proposals.add(Proposal(b"waiting", member.raft.core.now() + 5, None))
    member.raft.tick()
    forwards = [message for _, message in member.sent if isinstance(message, Forward)]
    assert forwards[-1].commands == [b"waiting"]


def test_a_leader_with_a_low_disk_refuses_proposals(tmp_path: Path) -> None:
    """Defect I: only new proposals are refused; reads and replication continue."""
    member = Member(tmp_path, entries=1)
    member.stand()
    member.raft.receive("n2", Vote(member.raft.core.term, True))
    assert member.raft.core.role is Role.LEADER
    member.raft.proposals.disk_full = True
    proposal = Proposal(b"command", member.raft.core.now() + 5, None)
    member.raft.proposals.add(proposal)
    assert isinstance(proposal.result, NotCommitted)


def test_a_command_over_the_limit_is_refused(tmp_path: Path) -> None:
    member = Member(tmp_path)
    proposal = Proposal(bytes(Limits().command_bytes + 1), member.raft.core.now() + 5, None)
    member.raft.proposals.add(proposal)
    assert isinstance(proposal.result, NotCommitted)


def test_an_answer_about_an_earlier_position_is_ignored() -> None:
    """Defect C: only an answer about the current position may change where the logs are compared."""
    progress = Progress(next_index=100)
    first, repeated, new = progress.number(), progress.number(), progress.number()
    progress.probed(first)
    progress.probed(repeated)
    assert progress.refused(first, 50)
    progress.probed(new)
    assert not progress.refused(repeated, 10)
    assert progress.next == 51
    assert progress.refused(new, 10)
    assert (progress.mode, progress.next) == (Mode.PROBE, 11)


def test_the_acknowledged_index_never_decreases() -> None:
    progress = Progress(next_index=50)
    progress.probed(progress.number())
    progress.accepted(1, 40)
    progress.accepted(1, 30)
    assert (progress.match, progress.mode) == (40, Mode.STREAM)


@pytest.mark.parametrize(
    "wrong",
    [
        {"heartbeat_s": 0.06},
        {"election_timeout_min_s": 0.5},
        {"leader_fallback_s": 0.01},
        {"heartbeat_s": 0.0},
    ],
)
def test_contradictory_timeouts_are_refused(wrong: dict[str, float]) -> None:
    with pytest.raises(SettingsRejected):
        Timing(**wrong)
