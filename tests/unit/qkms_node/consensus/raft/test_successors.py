"""A leader that chooses its successor skips the excluded members."""

import pytest

from consensus_rigs.raft_world import leader_of


@pytest.mark.parametrize("reason", ["stopping", "disk", "named"])
def test_an_excluded_member_takes_over_only_if_it_is_named(make_world, reason):
    world = make_world()
    leader = world.nodes[leader_of(world)]
    excluded, other = sorted(world.nodes.keys() - {leader.id})
    leader.raft.core.no_successors = frozenset({excluded})
    world.run(1)
    if reason == "disk":
        leader.free_bytes = 0
    else:
        leader.raft.leading.transfer(excluded if reason == "named" else None, world.now + 1)
    world.run(3)
    assert leader_of(world) == (excluded if reason == "named" else other)
