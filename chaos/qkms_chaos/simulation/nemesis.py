"""Applies faults to a world; each public method is a kind of Fault."""

import random

from qkms_chaos.simulation.faults import Fault
from qkms_chaos.simulation.newcomers import read_whole_ns, was_met
from qkms_chaos.simulation.node import Node
from qkms_chaos.simulation.operators import Operators
from qkms_chaos.simulation.world import World


class Nemesis:
    """Keeps no state about faults, so the end of a fault is harmless if its start was left out."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._rng = random.Random(f"{world.seed} nemesis")  # noqa: S311
        self._operators = Operators(world)
        self._images: dict[str, tuple[int, dict[str, bytes]]] = {}  # with the number of the process at that time

    def plan(self, faults: list[Fault]) -> None:
        """Puts the whole schedule on the agenda."""
        for fault in faults:
            self._world.agenda.at(fault.time, lambda fault=fault: self._inject(fault))  # type: ignore[misc]

    def heal(self) -> None:
        """Ends every fault: all nodes run, the network is open, and clocks and disks work."""
        world = self._world
        world.trace_event("world", "heals", "")
        self._operators.stopped = True
        world.network.slowest_s = 0.004
        world.network.unblock()
        for node in world.nodes.values():
            node.disk.changes_left = None
            node.disk.capacity = None
            node.clock.change(1.0)
            node.resume()
            node.start()

    def _inject(self, fault: Fault) -> None:
        self._world.trace_event("world", f"{fault}", "")
        getattr(self, fault.kind)(fault)

    def _node(self, fault: Fault) -> Node:
        return self._world.nodes[fault.node]

    # Network.

    def cut(self, fault: Fault) -> None:
        self._world.network.blocked.update(fault.pairs)

    def join(self, fault: Fault) -> None:
        self._world.network.blocked.difference_update(fault.pairs)

    def join_all(self, fault: Fault) -> None:
        self._world.network.unblock()

    def isolate_leader(self, fault: Fault) -> None:
        leader = self._world.leader()
        if leader is not None:
            for other in self._world.names:
                if other != leader.name:
                    self._world.network.blocked |= {(leader.name, other), (other, leader.name)}

    def reset(self, fault: Fault) -> None:
        for a, b in fault.pairs:
            self._world.network.reset(a, b)

    def half_open(self, fault: Fault) -> None:
        for a, b in fault.pairs:
            if self._world.nodes[a].reachable:
                self._world.network.drop(a, b, silently=True)

    def slow(self, fault: Fault) -> None:
        self._world.network.slowest_s = fault.amount

    # Processes and machines.

    def kill(self, fault: Fault) -> None:
        self._node(fault).kill("killed")

    def kill_leader(self, fault: Fault) -> None:
        leader = self._world.leader()
        if leader is not None:
            leader.kill("killed")

    def start(self, fault: Fault) -> None:
        self._node(fault).start()

    def start_all(self, fault: Fault) -> None:
        for node in self._world.nodes.values():
            node.start()

    def kill_at_write(self, fault: Fault) -> None:
        self._node(fault).disk.changes_left = int(fault.amount)

    def power_loss(self, fault: Fault) -> None:
        node = self._node(fault)
        node.kill("lost power", silently=True)
        node.disk.lose_power(self._rng)

    def lose_disk(self, fault: Fault) -> None:
        """Wipes one member's disk, but only if every other member has caught up (see `newcomer`)."""
        node = self._node(fault)
        if self._operators.may_lose_disk(node.name):
            node.joining = self._rng.random() < 0.5
            self._world.lose_disk(node)

    def keep_image(self, fault: Fault) -> None:
        node = self._node(fault)
        self._images[node.name] = node.run, node.disk.image()

    def go_back(self, fault: Fault) -> None:
        """Reverts one member's disk, if the others have seen its later start; otherwise nobody could detect it.

        Like lost disks, one member at a time.
        """
        node = self._node(fault)
        run, image = self._images.get(node.name, (node.run, {}))
        if run < node.run and self._operators.may_lose_disk(node.name) and self._was_met(node):
            node.kill("went back to an earlier image")
            node.disk.go_back(image)
            node.went_back_to = read_whole_ns(node.disk)
            self._world.oracles.wiped(node.name)

    def _was_met(self, node: Node) -> bool:
        others = [n for n in self._world.nodes.values() if n is not node and n.name not in self._operators.out]
        return was_met(node.name, node.disk, [other.disk for other in others])

    def pause(self, fault: Fault) -> None:
        self._node(fault).pause()

    def resume(self, fault: Fault) -> None:
        self._node(fault).resume()

    def pause_leader(self, fault: Fault) -> None:
        leader = self._world.leader()
        if leader is not None:
            leader.pause()

    def resume_all(self, fault: Fault) -> None:
        for node in self._world.nodes.values():
            node.resume()

    # Members.

    def join_cluster(self, fault: Fault) -> None:
        self._operators.join(fault.node)

    def leave_cluster(self, fault: Fault) -> None:
        self._operators.leave(fault.node)

    def grow_apart(self, fault: Fault) -> None:
        """Leaves the leader connected only to machines that are not members, and asks it to admit all of them."""
        leader = self._world.leader()
        world = self._world
        if leader is None:
            return
        spares = sorted(self._operators.out)
        for name in world.names:
            if name not in (leader.name, *spares):
                world.network.blocked |= {
                    pair for one in (leader.name, *spares) for pair in ((one, name), (name, one))
                }
        for spare in spares:
            self._operators.join(spare, leader)

    # Clocks and disks.

    def clock_rate(self, fault: Fault) -> None:
        self._node(fault).clock.change(fault.amount)

    def clock_jump(self, fault: Fault) -> None:
        clock = self._node(fault).clock
        clock.change(clock.rate, fault.amount)

    def wall_clock(self, fault: Fault) -> None:
        self._node(fault).clock.wall_error_ms = int(fault.amount)

    def fill_disk(self, fault: Fault) -> None:
        disk = self._node(fault).disk
        disk.capacity = disk.used_bytes() + int(fault.amount)

    def free_disk(self, fault: Fault) -> None:
        self._node(fault).disk.capacity = None
