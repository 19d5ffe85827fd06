"""Measures failovers as `failovers` does, with three real nodes behind Toxiproxy.

`python -m tests.support.consensus_rigs.real_failovers ROUND_TRIP_MS COUNT`. A crash is SIGKILL, and silence is
SIGSTOP.
"""

import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path
from uuid import uuid4

from qkms_chaos.faults.network import between
from qkms_chaos.faults.toxiproxy import ToxiproxyNetwork
from qkms_client import Client, load_profile
from qkms_dev.cluster.driver import Cluster
from qkms_dev.cluster.layout import open_layout
from qkms_dev.cluster.world import world_of

WRITE_EVERY_S = 0.1  # the first writes may have been forwarded to the dead leader
SETTLE_S = 5


def fail_over(world, clients, *, silently):
    """Returns the seconds until a write is acknowledged, and the terms that it took."""
    leader = world.observer.wait_leader()
    process = world.cluster.nodes[leader]
    term = world.observer.status(leader).term
    written = threading.Event()
    ends = []

    def write(node):
        clients[node].create_key(f"key-{uuid4()}")
        ends.append(time.monotonic())
        written.set()

    with ThreadPoolExecutor(128) as writers:
        died = time.monotonic()
        process.pause() if silently else process.kill()
        while not written.wait(WRITE_EVERY_S):
            for node in world.others(leader):
                writers.submit(write, node)
    terms = world.observer.status(world.observer.wait_leader(world.others(leader))).term - term
    process.resume() if silently else world.cluster.start_members([leader])
    world.observer.wait_agreement(timeout_s=60)
    return min(ends) - died, terms


def measure(round_trip_ms, count):
    with ExitStack() as stack:
        layout = open_layout(Path(stack.enter_context(tempfile.TemporaryDirectory())), 3)
        network = stack.enter_context(ToxiproxyNetwork(layout))
        cluster = stack.enter_context(Cluster(layout, network))
        cluster.start()
        world = stack.enter_context(world_of(cluster))
        world.observer.wait_root(1)
        network.slow(set(between(world.nodes, world.nodes)), round_trip_ms // 2)
        profile = load_profile(layout.service_profile("payments"))
        clients = {
            node: stack.enter_context(
                Client(replace(profile, pin_endpoints=True, endpoints={node: network.rpc(node)}))
            )
            for node in world.nodes
        }
        for death in ("crash", "silence"):
            found = []
            for _ in range(count):
                for client in clients.values():
                    client.create_key(f"key-{uuid4()}")
                time.sleep(SETTLE_S)
                found.append(fail_over(world, clients, silently=death == "silence"))
            print(death, *(f"{seconds:.2f} s/{terms}" for seconds, terms in sorted(found)), flush=True)


if __name__ == "__main__":
    measure(int(sys.argv[1]), int(sys.argv[2]))
