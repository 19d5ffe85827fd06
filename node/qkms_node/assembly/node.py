"""Assembles a node, starts its parts in order, and shuts them down.

Start: audit files, replica (binds its listener, loads journal and snapshot), listeners, background loops.
Shutdown is the reverse: health reports NOT_SERVING, calls in progress finish, the last changes are backed up, the
loops end, a leader hands over, the replica stops, and secrets are wiped.
"""

import asyncio
from collections.abc import Awaitable, Callable

import structlog

from qkms.faults import describe_fault
from qkms_node.assembly.background import Background
from qkms_node.assembly.foundation import Foundation, now_ms
from qkms_node.assembly.health import Health
from qkms_node.assembly.listeners import Listeners
from qkms_node.config.node import Config
from qkms_node.consensus.model.replica import Replica, StateMachine
from qkms_node.ledger.sites.topology import Topology
from qkms_node.ledger.state import State
from qkms_node.service.qkd.links import Links
from qkms_node.telemetry.sites import SiteState

log = structlog.get_logger(__name__)

ROOT_PERIOD_S = 0.5
ROLE_PERIOD_S = 0.5
MIN_FLUSH_S = 1.0
"""Time for the backup folder if calls have used up the drain."""

# Cancel again after this time: a library may lose a cancellation.
CANCEL_AGAIN_S = 0.2


class Node:
    """A complete node, built around a replica and links that the caller creates.

    A rehearsal is a copy of a member. It must neither send its clients to that member nor replace its private key.
    `ledger_ms` is the clock by which the replica dates its entries, and by which scheduled changes fall due.
    """

    def __init__(
        self,
        config: Config,
        make_replica: Callable[[StateMachine], Replica],
        links: Links,
        *,
        is_rehearsal: bool = False,
        probe_listen: str | None = None,
        ledger_ms: Callable[[], int] = now_ms,
    ) -> None:
        self._is_rehearsal = is_rehearsal
        self._config = config
        self.base = Foundation(config, make_replica, links)
        self.base.members.is_rehearsal = is_rehearsal
        self._background = Background(self.base, ledger_ms)
        self._health = Health(self.base, self._background)
        self._listeners = Listeners(self.base, self._background, self._health.service, probe_listen)
        self.listeners = self._listeners.own
        """The listeners that `frontends.listener` serves, by name."""
        self._tasks: list[asyncio.Task[None]] = []
        self.base.metrics.collect_from(SiteState(config.node.id, self._read_topology))

    async def start(self) -> None:
        """Returns when every listener is bound and the node accepts calls."""
        self.base.spool.start()
        self.base.calls.start()
        await self.base.replica.start()
        self._follow_role()
        await self._listeners.start()
        loops = self._background.loops(renews_certificate=not self._is_rehearsal) | {
            "health": self._health.run,
            "rejoining": self.base.rejoining.run,
            "inventory": self.base.inventory.run,
            "role": self._watch_role,
            "eviction": self._listeners.evict,
        }
        for name, loop in loops.items():
            self.start_loop(name, loop)
        log.info("node.ready", node=self._config.node.id, rpc=self._config.rpc.listen)

    def start_loop(self, name: str, loop: Callable[[], Awaitable[None]]) -> None:
        """Runs `loop` until the node stops, and restarts it whenever it fails."""
        self._tasks.append(asyncio.create_task(self.base.supervisor.supervise(name, loop), name=name))

    async def wait_root(self) -> None:
        """Returns when this node holds an active root; at a witness, when the cluster has one."""
        base = self.base

        def has_root(state: State) -> bool:
            return bool(state.active_epoch) if base.members.is_witness(state) else base.holds_root(state)

        while not await base.store.wait_for(has_root, ROOT_PERIOD_S):
            pass

    async def _watch_role(self) -> None:
        """Periodically applies changes of this node's role. Runs forever.

        The ledger may list this node as a witness although its configuration does not say so. An operator may also
        allow a superseded node to continue.
        """
        while True:
            await asyncio.sleep(ROLE_PERIOD_S)
            self._follow_role()
            self.base.supersession.follow_mark()

    def _follow_role(self) -> None:
        with self.base.store.view() as state:
            if self.base.members.is_witness(state):
                self._listeners.api.pipeline.serve_as_witness(self._config.node.id, self._config.tls.trust_domain)

    def _read_topology(self) -> Topology:
        with self.base.store.view() as state:
            return self.base.members.topology(state)

    async def wait_failed(self) -> str:
        """Returns the reason when a part of the node has failed, so that the node must stop.

        Those parts are the replica, and the loops that disconnect revoked callers. Other loops are restarted.
        """
        fatal = asyncio.create_task(self.base.replica.wait_fatal(), name="replica")
        tasks = [fatal, *self._tasks, *self._listeners.list_tasks()]
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        fatal.cancel()
        failed = done.pop()
        if failed is fatal:
            return f"replica: {fatal.result()}"
        if failed.cancelled() or (error := failed.exception()) is None:
            return f"{failed.get_name()} ended"
        return f"{failed.get_name()}: {describe_fault(error)}"

    async def stop(self) -> None:
        """Drains and stops everything, within rpc.drain_ms and a few seconds."""
        log.info("node.stopping", node=self._config.node.id)
        self._health.stop()
        drain_s = self._config.rpc.drain_ms / 1000
        clock_s = asyncio.get_running_loop().time
        end_s = clock_s() + drain_s
        await self._listeners.stop(drain_s)
        await self._background.flush_backups(max(end_s - clock_s(), MIN_FLUSH_S))
        await self._end_loops()
        await self._background.close()
        await self._background.successors.hand_over()
        await self.base.links.close()
        for partner in self.base.partners.values():
            await partner.close()
        await self.base.replica.stop()
        await self._listeners.stop_monitoring()
        self.base.close()
        log.info("node.stopped", node=self._config.node.id)

    async def _end_loops(self) -> None:
        """Cancels the background loops until all have ended."""
        running = set(self._tasks)
        while running:
            for task in running:
                task.cancel()
            ended, running = await asyncio.wait(running, timeout=CANCEL_AGAIN_S)
            for task in ended:
                if not task.cancelled() and task.exception() is not None:
                    log.warning("node.loop_failed", loop=task.get_name(), kind=type(task.exception()).__name__)
