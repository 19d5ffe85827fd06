"""Measures failovers of the real engine with its default settings, in virtual time.

A failover lasts from the leader's death until a write that began after it is acknowledged; every survivor gets
one. `python -m tests.support.consensus_rigs.failovers [SEEDS]` prints a table.
"""

import random
import sys
from contextlib import contextmanager
from functools import partial
from typing import NamedTuple
from unittest.mock import patch

from qkms_chaos.simulation import qkms_engine
from qkms_chaos.simulation import world as world_module
from qkms_chaos.simulation.clients import Clients
from qkms_chaos.simulation.network import Network
from qkms_chaos.simulation.world import World, simulated
from qkms_node.consensus.model.settings import Limits, Timing

WRITES_PER_S = 20


class Failover(NamedTuple):
    seconds: float
    terms: int


class Distances(Network):
    """`round_trip(a, b)` returns seconds; each message takes up to 4 ms more than half of it."""

    def __init__(self, round_trip, *arguments):
        super().__init__(*arguments, keepalive=True)
        self.round_trip = round_trip

    def _queue(self, connection, sender, what):
        self.latency_s = self.round_trip(sender, connection.other(sender)) / 2
        super()._queue(connection, sender, what)


def evenly(round_trip_s):
    return lambda a, b: round_trip_s


def with_far(far, round_trip_s):
    """All nodes are near each other, except `far`."""
    return lambda a, b: round_trip_s if far in (a, b) else 0.0


@contextmanager
def running(voters, round_trip, seed=0):
    """A cluster of node-1, node-2... with a leader that all follow."""
    names = tuple(f"node-{number}" for number in range(1, voters + 1))
    with (
        patch.object(world_module, "Network", partial(Distances, round_trip)),
        patch.object(qkms_engine, "TIMING", Timing()),
    ):
        world = World(f"failover {seed}", names, names, Limits(free_floor_bytes=0), qkms_engine.QkmsNode)
        with simulated(world):
            for node in world.nodes.values():
                node.start()
            assert run_until(world, lambda: is_led(world)), "no leader"
            yield world
    assert world.oracles.violation is None, world.oracles.violation


def is_led(world):
    leader = world.leader()
    return leader is not None and all(
        node.leader == leader.name and node.commit_index > 1 for node in world.nodes.values() if node.running
    )


def run_until(world, condition, seconds=60):
    end = world.agenda.now + seconds
    while not condition() and world.agenda.now < end and not world.is_over:
        world.agenda.run_next()
    return condition()


def fail_over(voters, round_trip, seed, *, silently):
    """Kills the leader of a cluster under load. `silently`: its connections stay open."""
    with running(voters, round_trip, seed) as world:
        load, clients = Clients(world, 0), Clients(world, 0)
        clients._requests = load._requests
        clients._attempts = load._attempts
        died_at = world.agenda.now + random.Random(seed).uniform(1, 1.5)
        load.plan(world.agenda.now, died_at, WRITES_PER_S)
        world.run_until(died_at)
        assert run_until(world, lambda: is_led(world))
        leader = world.leader()
        died_at = world.agenda.now
        term = leader.term
        leader.kill("failover", silently=silently)

        def write():
            for node in world.nodes.values():
                if node.running:
                    clients.write(node, 5.0)
            world.agenda.after(0.02, write)  # the first ones may have been forwarded to the dead leader

        write()
        assert run_until(world, lambda: clients.acknowledged), "no write was acknowledged"
        return Failover(world.agenda.now - died_at, max(node.term for node in world.nodes.values()) - term)


def percentile(failovers, share):
    return sorted(failover.seconds for failover in failovers)[round(share * len(failovers)) - 1]


def print_table(seeds):
    print("| voters | round trip | death | p50 | p95 | max | most terms |\n|--:|---|---|--:|--:|--:|--:|")
    for voters in (3, 5):
        networks = {f"{ms} ms": evenly(ms / 1000) for ms in (0, 20, 80, 200)}
        networks["200 ms to one voter"] = with_far("node-1", 0.2)
        for name, round_trip in networks.items():
            for death in ("crash", "silence"):
                found = [fail_over(voters, round_trip, s, silently=death == "silence") for s in range(seeds)]
                times = " | ".join(f"{percentile(found, share):.2f} s" for share in (0.5, 0.95, 1))
                print(f"| {voters} | {name} | {death} | {times} | {max(f.terms for f in found)} |", flush=True)


if __name__ == "__main__":
    print_table(int(sys.argv[1]) if sys.argv[1:] else 100)
