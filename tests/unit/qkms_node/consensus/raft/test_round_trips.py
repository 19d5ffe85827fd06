"""Timers follow the measured round trips, and elections between distant voters do not split. In virtual time."""

import pytest

from consensus_rigs.failovers import evenly, fail_over, is_led, percentile, run_until, running, with_far
from qkms_chaos.simulation.clients import Clients
from qkms_node.consensus.model.messages import Ping, Pong
from qkms_node.consensus.model.settings import Timing


def wait(world, seconds):
    world.run_until(world.agenda.now + seconds)


def timers(world):
    cores = [node._raft.core for node in world.nodes.values() if node.running]
    return {timing for core in cores for timing in (core.timing, core.near_timing)}


def follower_of(world):
    return next(node for node in world.nodes.values() if not node.leads)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("voters", "silently"), [(3, False), (3, True), (5, False), pytest.param(5, True, marks=pytest.mark.soak)]
)
def test_a_failover_at_200_ms_takes_one_term_and_eight_round_trips(voters, silently):
    found = [fail_over(voters, evenly(0.2), seed, silently=silently) for seed in range(20)]
    assert percentile(found, 0.95) <= 8 * 0.2
    assert {failover.terms for failover in found} == {1}


@pytest.mark.slow
def test_a_failover_after_a_crash_at_80_ms_takes_eight_round_trips():
    assert all(fail_over(3, evenly(0.08), seed, silently=False).seconds <= 8 * 0.08 for seed in range(5))


def test_a_far_voter_that_no_majority_needs_does_not_delay_a_failover():
    with running(5, with_far("node-5", 0.6)) as world:
        leader = world.leader()
        assert leader.name != "node-5"
        wait(world, 1)
        leader.kill("failover")
        assert run_until(world, world.leader, Timing().election_timeout_max_s)


def test_a_leader_stays_when_round_trips_exceed_all_configured_timers():
    with running(3, evenly(0.6)) as world:
        term = world.leader().term
        clients = Clients(world, 0)
        clients.write(follower_of(world), 5)
        clients.read(follower_of(world), 5)
        wait(world, 5)
        assert (world.leader().term, len(clients.acknowledged), clients.barriers) == (term, 1, 1)


def test_followers_measure_each_other_and_notice_a_change():
    with running(3, evenly(0.0)) as world:
        one, other = (node for node in world.nodes.values() if not node.leads)
        assert timers(world) == {Timing()}
        world.network.round_trip = lambda a, b: 0.3 if {a, b} == {one.name, other.name} else 0.0
        wait(world, 5)
        assert one._raft.round_trips.seconds == pytest.approx({other.name: 0.3, one.leader: 0.0}, abs=0.012)
        assert one._raft.core.timing.election_timeout_min_s == pytest.approx(0.45, abs=0.02)
        world.network.round_trip = evenly(0.0)
        wait(world, 1)
        assert timers(world) == {Timing()}


def test_a_pause_never_counts_as_distance():
    with running(3, evenly(0.0)) as world:
        paused = follower_of(world)
        for seconds in (0.8, 0.8, 3):
            paused.pause()
            wait(world, seconds)
            paused.resume()
            trips = [node._raft.round_trips for node in world.nodes.values()]
            assert not run_until(world, lambda trips=trips: any(each.far_s > 0.02 for each in trips), 0.3)


def test_a_frozen_peer_is_silent_until_it_answers_again():
    with running(3, evenly(0.0)) as world:
        wait(world, 1)
        leader = world.leader()
        frozen = follower_of(world)
        frozen.pause()
        wait(world, 1.5)
        assert not leader._raft.round_trips.silent
        wait(world, 2)
        assert leader._raft.round_trips.silent == {frozen.name}
        frozen.resume()
        wait(world, 1)
        assert not leader._raft.round_trips.silent


@pytest.mark.slow
def test_a_slow_voter_stretches_the_timers_up_to_a_bound_and_only_while_connected():
    with running(3, evenly(0.0)) as world:
        slow = follower_of(world)
        world.network.round_trip = with_far(slow.name, 1.6)
        wait(world, 25)
        assert max(timing.election_timeout_max_s for timing in timers(world)) == 2
        slow.kill("overloaded")
        wait(world, 1)
        assert timers(world) == {Timing()}


def test_peers_that_never_answer_a_ping_leave_the_configured_timers():
    with running(3, evenly(0.0)) as world:
        for node in world.nodes.values():
            node.kill("downgraded")
            node.send = lambda peer, messages, send=node.send: send(
                peer, [message for message in messages if not isinstance(message, Ping | Pong)]
            )
            node.start()
        assert run_until(world, lambda: is_led(world))
        wait(world, 3)
        assert timers(world) == {Timing()}
        assert not world.leader()._raft.round_trips.silent


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.slow
def test_voters_that_reach_no_majority_do_not_hold_back_the_one_that_does(seed):
    with running(5, evenly(0.02), seed) as world:
        hub = world.nodes[max(name for name, node in world.nodes.items() if not node.leads)]
        world.leader().kill("failover")
        spokes = [name for name in world.names if name != hub.name]
        world.network.blocked |= {(a, b) for a in spokes for b in spokes}
        assert run_until(world, lambda: hub.leads, 4 * Timing().election_timeout_max_s)


def elect_without_leader(world, witnesses_by_node):
    """Kills the leader; returns its successor and the number of terms that the election took."""
    wait(world, 2)
    term = world.leader().term
    for node, witnesses in witnesses_by_node.items():
        node._raft.core.no_successors = frozenset(witness.name for witness in witnesses)
    world.leader().kill("failover")
    assert run_until(world, world.leader)
    return world.leader(), world.leader().term - term


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.slow
def test_voters_that_disagree_about_witnesses_do_not_split_their_votes(seed):
    with running(3, evenly(0.2), seed) as world:
        low, high = (node for node in world.nodes.values() if not node.leads)
        assert elect_without_leader(world, {high: [low]})[1] == 1


@pytest.mark.parametrize(("round_trip_s", "seed"), [(0.0, 1), (0.0, 3), (0.2, 0)])
def test_a_witness_lets_another_voter_go_first(round_trip_s, seed):
    with running(3, evenly(round_trip_s), seed) as world:
        witness, other = (node for node in world.nodes.values() if not node.leads)
        assert elect_without_leader(world, {witness: [witness], other: [witness]}) == (other, 1)
