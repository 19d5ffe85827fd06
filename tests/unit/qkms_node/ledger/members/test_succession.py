"""The ledger remembers whose successor a member is, and what removed members were."""

from msgspec import UNSET
from msgspec.structs import replace

from ledgers.ledger_world import request
from ledgers.members_world import adding
from ledgers.members_world import world as world
from qkms_node.ledger import commands as c
from qkms_node.ledger.members.cluster_version import RECOVERY, required_version
from qkms_node.ledger.members.records import MemberRole
from qkms_node.ledger.members.succession import MAX_FORMER
from qkms_node.ledger.store.snapshot import digest, restore, snapshot


def succeeding(old, new="node-4"):
    return replace(adding(new, token=b""), replaces=old)


def test_older_nodes_never_see_a_successor_or_a_former_member(world):
    assert (required_version(succeeding("node-1")), required_version(adding())) == (RECOVERY, 1)
    assert b"replaces" not in c.encode_command(adding())
    world.do(c.RemoveMember(request(), "node-1"))
    assert not world.state.former_members


def test_a_learner_becomes_a_successor_but_a_voter_does_not(world):
    world.do(c.RaiseVersion(RECOVERY))
    world.do(adding())
    assert world.do(succeeding("node-9")).code == "MEMBER_NOT_FOUND"
    assert world.do(succeeding("node-1", "node-2")).code == "MEMBER_EXISTS"
    assert [world.do(succeeding("node-1")).changed for _ in range(2)] == [True, False]
    world.do(c.RemoveMember(request(), "node-1"))
    assert digest(restore(snapshot(world.state))) == digest(world.state)
    world.do(adding("node-1"))
    assert world.state.members["node-4"].replaces is UNSET, "the new node-1 is another member"


def test_a_return_that_was_given_up_can_be_tried_again(world):
    world.do(c.RaiseVersion(RECOVERY))
    world.do(c.RemoveMember(request(), "node-1"))
    world.do(succeeding("node-1", "node-1"))
    world.do(c.RemoveMember(request(), "node-1"))
    assert world.state.former_members["node-1"].member.role is MemberRole.VOTER


def test_only_the_last_removed_members_are_kept(world):
    world.do(c.RaiseVersion(RECOVERY))
    names = [f"spare-{number}" for number in range(MAX_FORMER + 2, 0, -1)]
    for name in names:
        world.do(adding(name))
        world.do(c.RemoveMember(request(), name))
    assert set(world.state.former_members) == set(names[2:])
