"""With clocks that are wrong by years, in either direction, the log's timestamps follow the majority of voters."""

import pytest

from consensus_rigs.raft_world import MakeWorld, RaftWorld, leader_of
from qkms_node.consensus.model.messages import Clock

YEARS_MS = 30 * 365 * 86_400_000


def stamped(world: RaftWorld, name: str) -> float:
    """Commits a command; returns the difference between its timestamp and the true time, in seconds."""
    proposal = world.propose(name)
    assert world.run(10, until=lambda: isinstance(proposal.result, bytes))
    machine = world.nodes[name].machine
    assert machine is not None
    return machine.time_ms / 1000 - world.now


@pytest.mark.parametrize("error_ms", [YEARS_MS, -YEARS_MS, 120_000])
@pytest.mark.parametrize("nodes", [3, 5])
@pytest.mark.slow
def test_a_leaders_wrong_clock_does_not_set_the_time(make_world: MakeWorld, error_ms: int, nodes: int) -> None:
    world = make_world(nodes=nodes)
    assert world.run(10, until=lambda: leader_of(world))
    world.run(2)
    leader = leader_of(world)
    world.nodes[leader].clock_error_ms = error_ms
    assert abs(stamped(world, leader)) < 2
    world.run(5)
    assert abs(stamped(world, leader)) < 2
    told = {name: node.raft.clocks.problem for name, node in world.nodes.items()}
    assert {name for name, problem in told.items() if problem} == {leader}
    assert ("ahead of" if error_ms > 0 else "behind") in told[leader]
    world.nodes[leader].clock_error_ms = 0
    world.run(5)
    assert [node.raft.clocks.problem for node in world.nodes.values() if node.raft.clocks.problem] == []


def test_a_voter_with_a_wrong_clock_does_not_stay_the_leader(make_world: MakeWorld) -> None:
    world = make_world()
    first = leader_of(world)
    world.nodes[first].clock_error_ms = 3_600_000
    assert world.run(10, until=lambda: leader_of(world) != first)
    second = leader_of(world)
    third = next(name for name in world.nodes if name not in (first, second))
    world.nodes[third].clock_error_ms = -3_600_000
    world.run(20)
    assert leader_of(world) == second, "nobody can tell whose clock is right, so nothing changes"


@pytest.mark.parametrize("error_ms", [YEARS_MS, -YEARS_MS])
@pytest.mark.slow
def test_time_continues_without_a_majority_of_clocks(make_world: MakeWorld, error_ms: int) -> None:
    world = make_world()
    assert world.run(10, until=lambda: leader_of(world))
    leader = leader_of(world)
    first = next(name for name in world.nodes if name != leader)
    world.crash(first)
    stamped(world, leader)
    world.nodes[leader].clock_error_ms = error_ms
    # The last clock reported by the stopped member still counts, because it is still correct.
    world.run(60)
    assert abs(stamped(world, leader)) < 2
    second = next(name for name in world.nodes if name not in (leader, first))
    world.nodes[second].clock_error_ms = error_ms // 2
    world.run(60)
    assert abs(stamped(world, leader)) < 2
    assert "no majority" in world.nodes[second].raft.clocks.problem


def test_the_leaders_clock_counts_if_others_send_none(
    make_world: MakeWorld, monkeypatch: pytest.MonkeyPatch
) -> None:
    world = make_world()
    sent = world.sent
    monkeypatch.setattr(
        world, "sent", lambda me, peer, messages: sent(me, peer, [m for m in messages if not isinstance(m, Clock)])
    )
    assert world.run(10, until=lambda: leader_of(world))
    leader = leader_of(world)
    world.nodes[leader].clock_error_ms = 3_600_000
    assert 3590 < stamped(world, leader) < 3610
