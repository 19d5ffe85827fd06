"""No message of a marked witness stops a node or enters a log, and it holds no entry that another voter lacks."""

import msgspec
import pytest

from consensus_rigs.raft_world import leader_of
from qkms_node.consensus.model import messages as m
from qkms_node.consensus.model.change_rules import Change, changed
from qkms_node.consensus.model.configuration import Configuration, LoggedConfiguration
from qkms_node.consensus.model.entries import encode_batch


def mark_witness(world):
    """Returns the engines of the leader, the other voter and the witness."""
    leader = world.nodes[leader_of(world)].raft
    witness, other = (node.raft for node in world.nodes.values() if node.raft is not leader)
    leader.changes._append(changed(leader.core.members.configuration, Change("mark_witness", witness.core.id)))
    world.run(0.5)
    return leader, other, witness


def draw_message(rng, core):
    """Any message of numbers, flags and entries. The numbers are those at which a check could be off by one."""
    numbers = (0, 1, 2, core.commit_index, core.last_index, core.last_index + 1, 2**62)

    def draw(field):
        if field.name == "term":
            return rng.choice((core.term,) * 20 + (core.term + 1, 2**62))
        if field.name == "entries":
            return [(encode_batch(0, [b"forged"]), core.last_index + 1, core.term)]
        return rng.random() < 0.5 if field.type is bool else rng.choice(numbers)

    kind = rng.choice(
        (m.AppendResponse,) * 8
        + (m.SnapshotResponse, m.ProbeResponse, m.PreVoteResponse, m.Vote, m.ReadIndex, m.Clock, m.PreVote)
        + (m.Append, m.Commit, m.Probe, m.TimeoutNow, m.RequestVote, m.ReadIndexResponse)
    )
    return kind(*map(draw, msgspec.structs.fields(kind)))


@pytest.mark.parametrize("writes", [1, 100], ids=["before the first snapshot", "with snapshots"])
def test_arbitrary_messages_of_a_witness_change_nothing(make_world, writes):
    world = make_world(seed=3)
    leader, other, witness = mark_witness(world)
    for step in range(300):
        if step < writes:
            world.propose(other.core.id)
        for victim in (leader, other):
            for _ in range(5):
                victim.receive(witness.core.id, draw_message(world.rng, victim.core))
        world.run(0.005)
    last = world.propose(other.core.id)
    assert world.run(5, until=lambda: isinstance(last.result, bytes))
    assert b"forged" not in world.history.commands
    world.check()


def test_a_witness_gets_an_entry_only_when_the_other_voter_has_it_or_has_been_silent(make_world):
    world = make_world()
    leader, other, witness = mark_witness(world)
    world.sleep(other.core.id, 10)
    first = world.propose(leader.core.id)
    world.run(0.8 * leader.core.timing.election_timeout_max_s)
    assert leader.core.last_index > witness.core.last_index == other.core.last_index

    leader.receive(witness.core.id, m.AppendResponse(leader.core.term, 1, True, leader.core.last_index))
    assert not world.run(0.01, until=lambda: first.result), "it has acknowledged what it was not sent"
    assert world.run(0.3, until=lambda: first.result)
    second = world.propose(leader.core.id)
    assert world.run(0.02, until=lambda: second.result), "only the first write waits"


@pytest.mark.parametrize("address", ["new.example:1", "[::1]:1", "no-port", "a..b:1", "a\0b:1", "a" * 64 + ":1"])
def test_a_witness_introduces_new_members_only_to_a_node_without_a_leader(make_world, address):
    world = make_world()
    admitted = []
    _, other, witness = mark_witness(world)
    known = other.core.members.configuration.members
    other.changes._admit = admitted.append
    claimed = Configuration({**dict.fromkeys(known, "elsewhere:1"), "new": address})
    other.receive(witness.core.id, m.KnownMembers(LoggedConfiguration(2**62, 2**62, claimed)))
    world.run(0.5)
    assert all(members == known for members in admitted)

    world.cut(*({name} for name in world.nodes))
    world.run(2)
    is_valid = address in ("new.example:1", "[::1]:1")
    assert [known, *admitted][-1] == (known | {"new": address} if is_valid else known)
    assert other.core.witnesses == {witness.core.id}
