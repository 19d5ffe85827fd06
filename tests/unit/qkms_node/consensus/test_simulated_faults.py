"""Engines under faults, in one thread with a simulated clock and network.

Some scenarios provoke defects of PySyncObj, named by the letters of
docs/internals/decisions/pysyncobj.md. The others run random schedules: each seed replays
exactly, and WORLD_SEEDS=12,34 selects other seeds. `make soak` simulates thousands of new ones.
"""

import os
from dataclasses import replace

import pytest

from consensus_rigs.raft_world import MakeWorld, RaftWorld, leader_of
from consensus_rigs.world_steps import others, term_of, write
from qkms_node.consensus.model.replica import NoQuorum, OutcomeUnknown, Role

SEEDS = [int(seed) for seed in os.environ.get("WORLD_SEEDS", "").split(",") if seed] or range(10)


def disturb(world: RaftWorld, turns: int) -> None:
    """Sends random requests and causes random faults for some turns."""
    rng = world.rng
    names = list(world.nodes)
    for _ in range(turns):
        up = [name for name in names if world.nodes[name].raft is not None]
        down = [name for name in names if name not in up]
        for _ in range(rng.randrange(6) if up else 0):
            world.propose(rng.choice(up), rng.choice((0.3, 2, 5)))
        if up and rng.random() < 0.5:
            world.read(rng.choice(up), rng.choice((0.3, 2)))
        fault = rng.random()
        if fault < 0.15:
            side = set(rng.sample(names, rng.randrange(1, len(names))))
            world.cut(side, set(names) - side)
        elif fault < 0.3:
            world.heal()
        elif fault < 0.4 and up:
            world.crash(rng.choice(up))
        elif fault < 0.55 and down:
            name = rng.choice(down)
            # A second empty disk before the first member has caught up would lose the majority.
            if rng.random() < 0.2 and not world.newcomers():
                world.wipe(name)
            world.start(name)
        elif fault < 0.62 and up:
            world.sleep(rng.choice(up), rng.random())
        world.run(rng.choice((0.01, 0.05, 0.2, 0.6)))


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.slow
def test_invariants_hold_under_random_faults(make_world: MakeWorld, seed: int) -> None:
    world = make_world(seed, nodes=5 if seed % 4 == 3 else 3)
    disturb(world, turns=60)
    world.settle()
    assert world.acknowledged, "nothing was written"


def test_a_deposed_leaders_tail_is_neither_committed_nor_acknowledged(make_world: MakeWorld) -> None:
    """Defect A: a snapshot chunk must not advance the commit index over an unverified tail."""
    world = make_world()
    deposed = leader_of(world)
    write(world, deposed, 3)
    world.cut({deposed}, set(others(world, deposed)))
    tail = [world.propose(deposed, timeout_s=3) for _ in range(5)]
    majority = others(world, deposed)
    assert world.run(5, until=lambda: term_of(world, majority[0]) > term_of(world, deposed))
    world.run(1)
    write(world, majority[0], 60)
    world.settle()
    assert any(event == "consensus.snapshot_installed" for name, event, _ in world.reports if name == deposed)
    assert not any(isinstance(proposal.result, bytes) for proposal in tail[:2])


def test_a_long_backlog_is_sent_once(make_world: MakeWorld) -> None:
    """Defect C: each entry is sent about once, although the backlog needs many messages."""
    world = make_world()
    world.limits = world.limits.__class__(**{**vars(world.limits), "snapshot_after_entries": 10**6})
    for name in list(world.nodes):
        world.crash(name)
        world.start(name)
    leader = leader_of(world)
    away = others(world, leader)[0]
    world.crash(away)
    before = world.sent_entries
    write(world, leader, 300)
    while_away = world.sent_entries - before
    world.start(away)
    behind = world.nodes[away]
    assert world.run(20, until=lambda: behind.machine is not None and behind.machine.count >= 300)
    assert world.sent_entries - before - while_away < 400


def test_distant_members_write_and_read(make_world: MakeWorld) -> None:
    """A round trip takes longer than the time between two heartbeats."""
    world = make_world()
    world.latency_s = 0.045
    leader_of(world)
    for name in world.nodes:
        write(world, name, 1)
    reads = [world.read(name, timeout_s=1) for name in world.nodes]
    assert world.run(2, until=lambda: all(read.result is not None for read in reads))
    assert all(isinstance(read.result, int) for read in reads), [read.result for read in reads]


def test_a_reconnected_member_does_not_cause_an_election(make_world: MakeWorld) -> None:
    """Defect M: its election timed out many times, but the term has not changed."""
    world = make_world()
    leader = leader_of(world)
    away = others(world, leader)[0]
    term = term_of(world, leader)
    world.cut({away}, set(others(world, away)))
    world.run(10)
    assert leader_of_majority(world, away) == leader
    world.heal()
    world.run(3)
    assert leader_of(world) == leader
    assert term_of(world, away) == term


def leader_of_majority(world: RaftWorld, away: str) -> str | None:
    raft = world.nodes[others(world, away)[0]].raft
    assert raft is not None
    return raft.core.leader


def test_a_cut_off_leader_steps_down_and_reports_it(make_world: MakeWorld) -> None:
    """Defects J and K: it does not answer reads, and every call ends in time with a correct outcome."""
    world = make_world()
    leader = leader_of(world)
    world.cut({leader}, set(others(world, leader)))
    first = world.propose(leader, timeout_s=1)
    read = world.read(leader, timeout_s=1)
    world.run(1.1)
    late = world.propose(leader, timeout_s=1)
    world.run(1.1)
    raft = world.nodes[leader].raft
    assert raft is not None
    assert raft.core.role is not Role.LEADER
    assert isinstance(first.result, OutcomeUnknown)
    assert isinstance(read.result, NoQuorum)
    assert isinstance(late.result, NoQuorum)


def test_expired_proposals_leave_room_for_others_without_a_leader(make_world: MakeWorld) -> None:
    world = make_world()
    cut_off = others(world, leader_of(world))[0]
    world.cut({cut_off}, set(others(world, cut_off)))
    raft = world.nodes[cut_off].raft
    assert raft is not None
    assert world.run(5, until=lambda: raft.core.leader is None)
    raft.core.limits = replace(raft.core.limits, queued_commands=1)
    for _ in range(2):
        proposal = world.propose(cut_off, timeout_s=0.2)
        assert world.run(1, until=lambda proposal=proposal: proposal.result is not None)
        assert isinstance(proposal.result, NoQuorum), proposal.result


def test_a_rebuilt_member_votes_only_after_catching_up(make_world: MakeWorld) -> None:
    """Its old disk had an acknowledged entry that only one other member still has."""
    world = make_world()
    leader = leader_of(world)
    keeper, lagging = others(world, leader)
    write(world, leader, 2)
    world.cut({lagging}, {leader, keeper})
    write(world, leader, 1)
    world.crash(leader)
    world.wipe(leader)
    world.start(leader)
    world.cut({keeper}, {leader, lagging})
    world.run(10)
    assert all(node.raft is None or node.raft.core.leader is None for node in world.nodes.values())
    world.settle()
    assert world.run(5, until=lambda: not world.newcomers())


def test_leadership_is_transferred_to_the_named_member(make_world: MakeWorld) -> None:
    world = make_world()
    leader = leader_of(world)
    heir = others(world, leader)[1]
    raft = world.nodes[leader].raft
    assert raft is not None
    raft.leading.transfer(heir, world.now + 1)
    assert world.run(1, until=lambda: term_of(world, heir) > term_of(world, others(world, leader)[0]) - 1)
    assert world.run(2, until=lambda: raft.core.leader == heir)
    write(world, leader, 1)
