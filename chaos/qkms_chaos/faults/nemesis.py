"""Injects a schedule of faults into a running cluster, and records each fault and its time.

A fault starts at its time, or later if the one before it took long. The roles LEADER and FOLLOWER resolve to the
node that has the role at that moment according to the majority, otherwise to any running node. `heal` ends every
fault.
"""

import random
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial

import httpx

from qkms_chaos.checking.history import Op, Outcome, Recorder
from qkms_chaos.faults import kinds
from qkms_chaos.faults.awaiting import Awaiter
from qkms_chaos.faults.faulty_disk import DiskImages, FaultyDisk
from qkms_chaos.faults.network import CLIENTS, FaultyNetwork, Unsupported, between
from qkms_chaos.faults.schedule import Step
from qkms_client.errors import MemberNotReady, QkmsError
from qkms_dev.cluster.waits import NotYet, OnProgress, WaitExpired, wait_for
from qkms_dev.cluster.world import World

FIND_LEADER_S = 1.0
ASKED_S = 5.0
PROMOTED_S = 20.0


@dataclass(frozen=True)
class Happened:
    """A fault that was injected, with monotonic times. `problem`: the reason why it could not be."""

    begin: float
    end: float
    text: str
    problem: str = ""


class MemberChanges:
    """Adds and removes members during a load, and records the changes if there is a `recorder`."""

    def __init__(self, world: World, recorder: Recorder | None) -> None:
        self._world = world
        self._recorder = recorder

    def add(self, node: str) -> None:
        """Lets a spare node join as a learner, and promotes it.

        Raises WaitExpired and the errors of `Cluster.add_node`.
        """
        self._record("add", node, lambda: self._world.cluster.add_node(node))
        promoted = partial(wait_for, f"{node} to be promoted", lambda: self._promote(node), PROMOTED_S)
        self._record("promote", node, promoted)

    def remove(self, node: str) -> None:
        """Removes the node and stops it. Raises WaitExpired."""
        self._record("remove", node, lambda: self._world.cluster.remove_node(node))

    def _record(self, call: str, member: str, do: Callable[[], object]) -> None:
        begin = time.monotonic()
        outcome = Outcome.UNKNOWN
        try:
            do()
            outcome = Outcome.OK
        finally:
            if self._recorder is not None:
                self._recorder.add(Op("nemesis", call, member, begin, time.monotonic(), outcome))

    def _promote(self, node: str) -> None:
        try:
            self._world.operator.promote_member(node)
        except MemberNotReady as error:
            raise NotYet(str(error)) from None


class Nemesis:
    """Injects faults into a cluster. `network` None: the network cannot fail.

    `disks` and `clocks`: those of nodes started with them, by node id. `recorder`: for membership changes.
    """

    def __init__(
        self,
        world: World,
        network: FaultyNetwork | None,
        on_progress: OnProgress,
        disks: dict[str, FaultyDisk] | None = None,
        clocks: Mapping[str, Callable[[float], None]] | None = None,
        seed: int = 0,
        recorder: Recorder | None = None,
    ) -> None:
        self._world = world
        self._faulty_network = network
        self._on_progress = on_progress
        self._disks = disks or {}
        self._clocks = clocks or {}
        self._rng = random.Random(seed)  # noqa: S311
        self._members = MemberChanges(world, recorder)
        self._images = DiskImages(world.cluster.layout)
        self._quantum: set[tuple[str, str]] = set()
        self._fibres: dict[tuple[str, str], frozenset[str]] = {}
        self._lying: set[str] = set()
        self._stop = threading.Event()
        self.happened: list[Happened] = []
        self.awaiter = Awaiter(world)

    def run(self, steps: Sequence[Step], on_reaction: Callable[[], None] = lambda: None) -> None:
        """Injects each step at its time from now; returns after the last one, or after `stop`.

        After a fault that took long, the cluster still gets at least half of the planned time before the next one.
        `on_reaction` is called after each step that waits for the cluster, and may hold the schedule for longer.
        """
        begun = ended = time.monotonic()
        before_s = 0.0
        for step in steps:
            due = max(begun + step.at_s, ended + (step.at_s - before_s) / 2)
            if self._stop.wait(max(0.0, due - time.monotonic())):
                return
            self.inject(step.fault)
            if isinstance(step.fault, kinds.AwaitRoot | kinds.AwaitRefusal | kinds.AwaitLeader):
                on_reaction()
            ended = time.monotonic()
            before_s = step.at_s

    def stop(self) -> None:
        """Makes `run` return soon."""
        self._stop.set()

    def inject(self, fault: kinds.AnyFault) -> None:
        """Injects a fault now; if it cannot be done, records the problem."""
        begin = time.monotonic()
        problem = ""
        try:
            text = self._do(fault)
        except (Unsupported, httpx.HTTPError) as error:
            text = str(fault)
            problem = str(error)
        self.note(begin, text, problem)

    def note(self, begin: float, text: str, problem: str = "") -> None:
        """Records a fault that began at `begin` and has just finished, whether caused here or by a load itself."""
        self.happened.append(Happened(begin, time.monotonic(), text, problem))
        self._on_progress(f"{text}{f' (failed: {problem})' if problem else ''}")

    def heal(self) -> None:
        """Ends every fault: disks, clocks, quantum links, KMEs, network, processes."""
        for node, disk in self._disks.items():
            disk.heal()
            if node in self._clocks:
                self._clocks[node](0.0)
        for one, other in list(self._quantum):
            self.inject(kinds.QuantumFault(one, other, {}))
        if self._lying:
            self.inject(kinds.HonestKmes())
        self.inject(kinds.HealNetwork())
        self.inject(kinds.Revive())
        for one, other in list(self._fibres):
            self.inject(kinds.RepairFibre(one, other))

    @property
    def _network(self) -> FaultyNetwork:
        if self._faulty_network is None:
            raise Unsupported("the network of this cluster cannot fail")
        return self._faulty_network

    def _do(self, fault: kinds.AnyFault) -> str:
        nodes = self._world.cluster.nodes
        match fault:
            case kinds.Isolate(node):
                found = self._node(node)
                self._network.cut(between([found], self._others(found)))
                return str(kinds.Isolate(found))
            case kinds.Halves(side):
                self._network.cut(between(side, self._others(*side)))
            case kinds.OneWay(node):
                found = self._node(node)
                self._network.cut([(found, other) for other in self._others(found)])
                return str(kinds.OneWay(found))
            case kinds.Bridge(node):
                others = self._others(node)
                self._network.cut(between(others, others))
            case kinds.Slow(delay_ms, jitter_ms):
                self._network.slow(between(nodes, nodes), delay_ms, jitter_ms)
            case kinds.Limit(node, kib_per_s):
                self._network.limit([(other, node) for other in self._others(node)], kib_per_s)
            case kinds.Reset():
                self._network.reset(between(nodes, nodes))
            case kinds.CutKme(node):
                self._network.cut(between([node], [self._kme(node)]))
            case kinds.LoseReplies(node):
                found = self._node(node)
                self._network.cut([(found, CLIENTS)])
                return str(kinds.LoseReplies(found))
            case kinds.HealNetwork():
                self._network.heal()
            case _:
                return self._do_to_processes(fault)
        return str(fault)

    def _do_to_processes(self, fault: kinds.AnyFault) -> str:
        cluster = self._world.cluster
        match fault:
            case kinds.Kill(node):
                found = self._node(node)
                cluster.nodes[found].kill()
                return str(kinds.Kill(found))
            case kinds.KillAll():
                for process in cluster.nodes.values():
                    process.kill()
            case kinds.KeepDisk(node):
                cluster.nodes[node].kill()
                self._images.keep(node)
            case kinds.OldDisk(node):
                cluster.nodes[node].kill()
                self._images.restore(node)
            case kinds.Pause(node):
                found = self._node(node)
                cluster.nodes[found].pause()
                return str(kinds.Pause(found))
            case kinds.Revive():
                down = self._revive()
                return f"{fault}, started again: {', '.join(down)}" if down else str(fault)
            case kinds.Add(node):
                self._members.add(node)
            case kinds.Remove(node):
                self._members.remove(node)
            case kinds.KillKme(node):
                cluster.kmes[self._kme(node)].kill()
            case kinds.QuantumFault(one, other, switches):
                cluster.kme_admin.set_faults(self._kme(one), self._kme(other), **switches)
                (self._quantum.add if switches else self._quantum.discard)((one, other))
            case kinds.KmeLies(node, switches):
                found = self._node(node)
                cluster.kme_admin.set_kme_faults(self._kme(found), **switches)
                self._lying.add(self._kme(found))
                return str(kinds.KmeLies(found, switches))
            case kinds.HonestKmes():
                for kme in sorted(self._lying):
                    cluster.kme_admin.set_kme_faults(kme)
                self._lying.clear()
            case kinds.AskRoot():
                self._ask_root()
            case kinds.Disk(node, rules):
                self._disk(node).fail(*rules)
            case kinds.Clock(node, offset_s):
                if node not in self._clocks:
                    raise Unsupported(f"{node} was started without a clock that can be set")
                self._clocks[node](offset_s)
            case _:
                try:
                    self._do_to_sites(fault)
                except WaitExpired as error:
                    raise Unsupported(str(error)) from error
        return str(fault)

    def _do_to_sites(self, fault: kinds.AnyFault) -> None:
        cluster = self._world.cluster
        layout = self._world.cluster.layout
        match fault:
            case kinds.CutFibre(one, other):
                if not any(set(fibre.kmes) == {one, other} for fibre in layout.topology.fibres):
                    raise Unsupported(f"no fibre joins {one} and {other}")
                self._fibres[one, other] = frozenset(map(layout.site_of, (one, other)))
                cluster.kme_admin.cut(one, other)
                self._network.cut(between([one], [other]))
                self.awaiter.wait_link_down(self._fibres[one, other])
            case kinds.RepairFibre(one, other):
                if self._fibres.pop((one, other), None) is None:
                    raise Unsupported(f"no fibre between {one} and {other} was cut")
                self._network.heal()
                cluster.kme_admin.heal(one, other)
            case kinds.LoseSite(site):
                if site not in layout.sites:
                    raise Unsupported(f"there is no site {site}")
                rest = [m for m in (CLIENTS, *cluster.nodes, *cluster.kmes) if m not in layout.sites[site]]
                self._network.cut(between(layout.sites[site], rest))
                for name, process in (cluster.nodes | cluster.kmes).items():
                    if name in layout.sites[site]:
                        process.kill()
            case kinds.AwaitRoot():
                self.awaiter.wait_root(self._fibres.values())
            case kinds.AwaitRefusal():
                self.awaiter.wait_refusal(self._fibres.values())
            case kinds.AwaitLeader():
                self.awaiter.wait_leader()
            case _:
                raise Unsupported(f"there is no way to carry out {fault!r}")

    def _ask_root(self) -> None:
        def ask() -> None:
            try:
                self._world.operator.rotate_root(timeout=ASKED_S)
            except QkmsError as error:
                raise NotYet(str(error)) from None

        try:
            wait_for("the request for a new root epoch to succeed", ask, ASKED_S)
        except WaitExpired as error:
            raise Unsupported(str(error)) from error

    def _revive(self) -> list[str]:
        """Resumes paused members, starts those that are down and returns these. Raises if one fails to start."""
        members = {**self._world.cluster.kmes, **self._world.cluster.nodes}
        for process in members.values():
            if process.running:
                process.resume()
        down = [name for name, process in members.items() if not process.running]
        self._world.cluster.start_members(down)
        return down

    def _node(self, part: str) -> str:
        if part not in (kinds.LEADER, kinds.FOLLOWER):
            return part
        nodes = self._world.cluster.nodes
        running = [node for node, process in nodes.items() if process.running]
        try:
            leader = self._world.observer.wait_leader(running, FIND_LEADER_S)
        except WaitExpired:
            return self._rng.choice(running or list(nodes))
        return leader if part == kinds.LEADER else self._rng.choice(self._others(leader))

    def _others(self, *nodes: str) -> list[str]:
        return [node for node in self._world.cluster.nodes if node not in nodes]

    def _kme(self, node: str) -> str:
        return self._world.cluster.layout.kme_of(node)

    def _disk(self, node: str) -> FaultyDisk:
        if node not in self._disks:
            raise Unsupported(f"{node} was started without the disk shim")
        return self._disks[node]
