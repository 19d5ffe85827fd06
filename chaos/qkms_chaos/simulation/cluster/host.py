"""The machine of one node, with a supervisor that starts the node again whenever it has ended."""

import asyncio
import errno
import os
from collections.abc import Iterator
from contextlib import contextmanager

from qkms_chaos.simulation.cluster.consensus import Absent
from qkms_chaos.simulation.cluster.rpc.transport import Transport
from qkms_chaos.simulation.cluster.runtime.process import Process
from qkms_chaos.simulation.cluster.runtime.runtime import Runtime, describe_exception
from qkms_chaos.simulation.network import Network
from qkms_chaos.simulation.newcomers import is_newcomer, read_whole_ns
from qkms_node.assembly.links import make_links
from qkms_node.assembly.node import Node
from qkms_node.assembly.wiring import make_replica_factory
from qkms_node.config.node import Config
from qkms_node.consensus.model.replica import Role
from qkms_node.ledger.roots.records import RootRecord

RESTART_S = 1.0


class Host:
    """One machine. `config` is None if no node is installed. `node` is set once the node accepts calls."""

    def __init__(self, runtime: Runtime, network: Network, transport: Transport, name: str) -> None:
        self.name = name
        self.machine = runtime.get_machine(name)
        self.disk = self.machine.disk
        self.config: Config | None = None
        self.process: Process | None = None
        self.node: Node | None = None
        self.met_full_disk = False
        """True if the disk was full at some time in the life of the latest process."""
        self.disk_number = 0
        """Grows whenever the disk is lost or reverted."""
        self.went_back_to = 0
        self._runtime = runtime
        self._network = network
        self._transport = transport
        self._holds = 0
        self._stop = asyncio.Event()
        network.attach(name, Absent())

    @property
    def leads(self) -> bool:
        """True if its node runs and takes itself for the leader."""
        return self.node is not None and self.node.base.replica.status().role is Role.LEADER

    @property
    def is_newcomer(self) -> bool:
        """True if its disk is new or was reverted, and its node has not caught up."""
        return is_newcomer(self.disk, self.went_back_to)

    @property
    def is_sealed(self) -> bool:
        """True if its node runs and is sealed."""
        return self.node is not None and self.node.base.roots.sealed

    def holds(self, root: RootRecord) -> bool:
        """True if its node runs and has this root in memory."""
        return self.node is not None and self.node.base.roots.holds(root)

    def start(self) -> None:
        """Starts the node, unless it runs or is kept down."""
        if self.process is None and self.config is not None and not self._holds:
            self.process = self._runtime.start_process(self.name)
            self.process.on_death.append(self._clean_up)
            self.met_full_disk = self.disk.capacity is not None
            self._stop = asyncio.Event()
            self.process.spawn(self._serve(self.config))

    def kill(self) -> None:
        """Ends the node like SIGKILL."""
        if self.process is not None:
            self.process.kill()

    async def stop(self) -> None:
        """Ends the node like SIGTERM."""
        if self.process is not None:
            ended = asyncio.Event()
            self.process.on_death.append(ended.set)
            self._stop.set()
            await ended.wait()

    def lose_power(self) -> None:
        """Ends the node without a word to its peers and clients, and loses what was not synced."""
        self._disconnect(silently=True)
        self.kill()
        self.disk.lose_power(self._runtime.make_rng(f"power {self._runtime.now}"))

    def replace_disk(self, image: dict[str, bytes] | None = None) -> None:
        """Kills the node, and empties its disk or reverts it to `image`."""
        self.kill()
        self.disk.go_back(image or {})
        self.went_back_to = read_whole_ns(self.disk)
        self.disk_number += 1

    @contextmanager
    def keep_down(self) -> Iterator[None]:
        """Starts no node during the block, and one after it."""
        self._holds += 1
        try:
            yield
        finally:
            self._holds -= 1
        self.start()

    async def _serve(self, config: Config) -> None:
        try:
            links = make_links(config)
            node = Node(config, make_replica_factory(config, links), links)
            await node.start()
            self.node = node
            failed = asyncio.create_task(node.wait_failed())
            await asyncio.wait([failed, asyncio.create_task(self._stop.wait())], return_when="FIRST_COMPLETED")
            problem = failed.result() if failed.done() else ""
            self.node = None
            await node.stop()
        except Exception as error:
            problem = describe_exception(error)
        if problem and not (self.met_full_disk and os.strerror(errno.ENOSPC) in problem):
            self._runtime.breach("no-crash", f"{self.name} stopped by itself: {problem}")
        elif problem:
            self._runtime.reach("a node stops on a full disk")
        self.kill()

    def _clean_up(self) -> None:
        self._runtime.trace(self.name, "process ended")
        self.process = self.node = None
        self._disconnect(silently=False)
        self._network.attach(self.name, Absent())
        self._runtime.agenda.after(RESTART_S, self.start)

    def _disconnect(self, *, silently: bool) -> None:
        self._network.vanish(self.name, silently=silently)
        self._transport.vanish(self.name, silently=silently)
