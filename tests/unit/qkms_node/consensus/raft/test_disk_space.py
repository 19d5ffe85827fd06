"""Disks that are low on space: the cluster takes writes as long as one voter has enough."""

from consensus_rigs.raft_world import MakeWorld, RaftWorld, leader_of
from consensus_rigs.world_steps import others, write

FULL, SHORT = 999, 3_999  # the floor of these worlds is 1,000 bytes


def leads(world: RaftWorld, name: str) -> bool:
    raft = world.nodes[name].raft
    assert raft is not None
    return all(node.raft is not None and node.raft.core.leader == name for node in world.nodes.values())


def test_a_leader_with_a_low_disk_hands_over_to_one_with_enough_space(make_world: MakeWorld) -> None:
    world = make_world()
    first = leader_of(world)
    write(world, first, 1)
    second, third = (name for name in world.nodes if name != first)
    world.nodes[second].free_bytes = SHORT
    world.run(3)
    world.nodes[first].free_bytes = SHORT
    assert world.run(10, until=lambda: leads(world, third))
    write(world, first, 3)
    world.nodes[third].free_bytes = SHORT
    world.run(15)
    assert leads(world, third), "no other one has more room"
    write(world, second, 1)
    world.settle()


def test_a_leader_whose_disk_fills_up_suddenly_hands_over(make_world: MakeWorld) -> None:
    world = make_world()
    first = leader_of(world)
    world.nodes[first].free_bytes = FULL
    assert world.run(10, until=lambda: not leads(world, first) and leader_of(world))
    write(world, first, 3)
    raft = world.nodes[first].raft
    assert raft is not None
    assert "free space there" in raft.disk_space.problem
    world.nodes[first].free_bytes = 2**40
    assert world.run(10, until=lambda: not raft.disk_space.problem)


def test_a_new_leader_with_a_full_disk_refuses_what_waited_for_a_leader(make_world: MakeWorld) -> None:
    world = make_world()
    for node in world.nodes.values():
        node.free_bytes = FULL
    world.run(3)
    first = leader_of(world)
    left = others(world, first)
    world.cut(*({name} for name in left))
    assert world.run(30, until=lambda: not any(set(left) & world.nodes[name].routes.keys() for name in left))
    world.crash(first)
    assert world.run(30, until=lambda: not any(world.nodes[name].routes for name in left))
    waiting = [world.propose(name, timeout_s=30) for name in left]
    world.heal()
    assert world.run(30, until=lambda: all(proposal.result for proposal in waiting))
    assert ["RESOURCE_EXHAUSTED" in str(proposal.result) for proposal in waiting] == [True, True]
