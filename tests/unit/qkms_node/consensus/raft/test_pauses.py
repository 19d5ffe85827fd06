"""Timers follow repeated pauses, and nothing else delays a failover. In virtual time, with the default timers."""

import random

import pytest

from consensus_rigs.failovers import evenly, is_led, run_until, running
from qkms_chaos.simulation.clients import Clients
from qkms_node.consensus.model.messages import AppendResponse, Pausing, ProbeResponse
from qkms_node.consensus.model.settings import Timing
from qkms_node.consensus.raft import pauses


def wait(world, seconds):
    world.run_until(world.agenda.now + seconds)


def pause(world, nodes, seconds):
    for node in nodes:
        node.pause()
    wait(world, seconds)
    for node in nodes:
        node.resume()
    wait(world, 0.2)


def list_followers(world):
    return [node for node in world.nodes.values() if not node.leads]


def are_configured(world):
    cores = [node._raft.core for node in world.nodes.values()]
    return all(core.timing == core.near_timing == Timing() for core in cores)


def test_only_a_repeated_pause_stretches_the_timers_and_only_for_a_while(monkeypatch):
    monkeypatch.setattr(pauses, "KEPT_S", 3)
    with running(3, evenly(0.0)) as world:
        paused = list_followers(world)[:1]
        pause(world, paused, 0.8)
        assert are_configured(world)
        pause(world, paused, 0.4)
        assert world.leader()._raft.timers.pause_s == pytest.approx(0.4, abs=0.06)
        assert not are_configured(world)
        wait(world, 3)
        assert are_configured(world)


def test_short_partitions_stretch_no_timer():
    with running(3, evenly(0.0)) as world:
        for _ in range(3):
            world.network.blocked |= {(a, b) for a in world.names for b in world.names}
            wait(world, 0.7)
            world.network.unblock()
            assert not run_until(world, lambda: not are_configured(world), 1)


def test_a_leader_stays_if_all_members_stand_still_together():
    with running(3, evenly(0.0)) as world:
        term = world.leader().term
        pause(world, world.nodes.values(), 0.7)
        assert is_led(world)
        assert world.leader().term == term


def test_starved_members_keep_their_leader_and_replace_a_crashed_one_at_once():
    rng = random.Random(0)
    with running(3, evenly(0.0)) as world:
        nodes = list(world.nodes.values())
        for _ in range(2):
            pause(world, nodes, 0.4)
        term = world.leader().term
        for _ in range(15):
            pause(world, rng.sample(nodes, rng.randint(1, 2)), rng.uniform(0.1, 0.5))
        assert world.leader().term == term
        world.leader().kill("failover")
        assert run_until(world, world.leader, Timing().election_timeout_max_s)


def test_slow_followers_do_not_hide_a_silent_leader():
    with running(3, evenly(0.0)) as world:
        for follower in list_followers(world) * 2:
            pause(world, [follower], 0.7)
        world.leader().kill("failover", silently=True)
        assert run_until(world, world.leader, Timing().election_timeout_max_s + 0.05)


def test_a_reported_pause_has_a_bound():
    with running(3, evenly(0.0)) as world:
        leader = world.leader()
        list_followers(world)[0].send(leader.name, [Pausing(10**9)])
        wait(world, 0.2)
        assert leader._raft.core.timing.leader_fallback_s == pytest.approx(7.5, abs=0.05)


def test_a_candidate_counts_a_vote_that_arrives_after_its_timeout():
    with running(3, evenly(0.0)) as world:
        term = world.leader().term
        followers = list_followers(world)
        world.leader().kill("failover")
        assert run_until(world, lambda: any(node.term > term for node in followers))
        pause(world, [node for node in followers if node.term == term], 0.7)
        assert world.leader().term == term + 1


def test_a_follower_with_a_slow_disk_confirms_the_leader_before_its_sync_but_acknowledges_after_it():
    with running(3, evenly(0.0)) as world:
        leader = world.leader()
        follower = list_followers(world)[0]
        wait(world, 0.5)
        sent = []
        follower.send = lambda _, messages: sent.extend((type(each), follower.stored) for each in messages)
        follower._journal.syncs.latest_s = (0.0, 0.0, 1.0)
        follower.pause()
        clients = Clients(world, 0)
        clients.write(leader, 5)
        clients.read(leader, 5)
        pause(world, [follower], 0.05)
        assert (ProbeResponse, False) in sent
        assert {is_stored for kind, is_stored in sent if kind is AppendResponse} == {True}
