"""One KME as a simulated process: it starts, dies, restarts from its store, and follows the injected faults."""

import asyncio
import hashlib
import os
from collections import Counter
from collections.abc import Callable, Coroutine
from typing import Any

from msgspec.structs import replace

import qkms_qkd.kme.network.relaying  # noqa: F401  # a KME imports it late, which would change a process's first run
from qkms_chaos.simulation.cluster.runtime.process import Process
from qkms_chaos.simulation.cluster.runtime.runtime import Runtime, describe_exception
from qkms_qkd.kme.assembly import Kme
from qkms_qkd.kme.config.settings import Settings
from qkms_qkd.kme.faults import Faults, KmeFaults
from qkms_qkd.kme.link.channel import Transport
from qkms_qkd.kme.messages.link import Assign
from qkms_qkd.kme.store.database import Database
from qkms_qkd.kme.store.pool import NO_MASTER, Pool
from qkms_qkd.kme.store.worker import Worker
from qkms_qkd.storage import KEY_BYTES, WrappingKey

Condition = tuple[str, str]
"""What is wrong with a site, and towards whom: one of its nodes, a peer KME, or "" if that does not apply."""
DEAD = ("dead", "")
EXHAUSTED = ("exhausted", "")
REDELIVER = ("redeliver", "")
WRONG_KEY = ("wrong-key", "")


class Site:
    """One KME, which serves `nodes`. `connect` creates the transport from this site to a peer."""

    process: Process
    kme: Kme

    def __init__(self, runtime: Runtime, settings: Settings, connect: Callable[[Site, str], Transport]) -> None:
        self.name = settings.kme.id
        self.kme_of = {sae.id: sae.kme for sae in settings.saes}
        """The KME of each node in this one's network."""
        self.nodes = [node for node, kme in self.kme_of.items() if kme == self.name]
        self.certificate = hashlib.sha256(self.name.encode()).hexdigest()
        self.peers = [link.peer for link in settings.links]
        self.conditions: Counter[Condition] = Counter()
        """The number of active faults that cause each condition. Call `update` after a change."""
        self.link_faults: dict[str, Faults] = {}
        """The faults of the link to each peer while the condition is "disturbed"."""
        self.folder = settings.kme.folder()
        self.requests: dict[asyncio.Future[Any], None] = {}
        """The pending responses, whose connections break if the KME dies."""
        self._runtime = runtime
        self._settings = settings
        self._connect = connect
        self._wrapping_key = WrappingKey(os.urandom(KEY_BYTES))
        self._changed = asyncio.Event()
        self._start()

    def spawn(self, work: Coroutine[Any, Any, None]) -> None:
        """Runs `work` in the KME's process. An exception is a breach."""
        self.process.spawn(work).add_done_callback(self._check_outcome)

    def update(self) -> None:
        """Kills or restarts the KME as `conditions` say, and has it apply its other faults."""
        if self.conditions[DEAD] and not self.process.dead:
            self._kill()
        elif not self.conditions[DEAD] and self.process.dead:
            self._start()
        self._changed.set()

    @property
    def is_settled(self) -> bool:
        """Whether the KME has applied its faults, or will when it restarts."""
        return self.process.dead or self._applied == self._list_faults()

    @property
    def is_full(self) -> bool:
        """Whether every link has all the keys that it can store."""
        return all(self.count_keys(peer) >= self._settings.keys.max_stored for peer in self.peers)

    def count_keys(self, peer: str) -> int:
        """Returns the number of keys of a link that can be drawn here."""
        return self._pool.free(peer)

    def discard_keys(self, *peers: str) -> None:
        """Discards the keys of the links to `peers`, or of all, like a draw that failed; the KME tells them."""
        nobody = Assign(NO_MASTER, NO_MASTER, self._settings.keys.size_bits, [])
        for peer in peers or self.peers:
            self._pool.abandon(self._pool.reserve(peer, nobody, self.count_keys(peer), 0, ()))

    def _start(self) -> None:
        settings = self._settings
        self.process = self._runtime.start_process(self.name)
        database = Database(self.folder, self._wrapping_key, self.peers, settings.keys.size_bits)
        transports = {peer: self._connect(self, peer) for peer in self.peers}
        self.kme = Kme(settings, database, Worker(database), transports)
        self._pool = Pool(database)
        self._applied: tuple[KmeFaults, dict[str, Faults]] | None = None
        for link in self.kme.links.values():
            self.spawn(link.run())
        self.spawn(self.kme.maintain())
        self.spawn(self._apply_faults())

    def _kill(self) -> None:
        self.process.kill()
        if self.requests:
            self._runtime.reach("a KME is killed during a request")
        for response in self.requests:
            if not response.done():
                response.set_result(None)
        self.requests = {}

    def _list_faults(self) -> tuple[KmeFaults, dict[str, Faults]]:
        active = self.conditions
        return (
            KmeFaults(
                exhausted=bool(active[EXHAUSTED]),
                redeliver=bool(active[REDELIVER]),
                wrong_key=bool(active[WRONG_KEY]),
            ),
            {peer: self._get_link_faults(peer) for peer in self.peers},
        )

    def _get_link_faults(self, peer: str) -> Faults:
        faults = self.link_faults[peer] if self.conditions["disturbed", peer] else Faults()
        return replace(faults, cut=bool(self.conditions["cut", peer]))

    async def _apply_faults(self) -> None:
        while True:
            self._changed.clear()
            self._applied = None
            own, by_peer = wanted = self._list_faults()
            if self.kme.switches.faults != own:
                await self.kme.switches.set(own)
            for peer, link in self.kme.links.items():
                report = link.state().report
                if link.runs_model and report is not None and report.faults != by_peer[peer]:
                    await link.set_faults(by_peer[peer])
            self._applied = wanted
            await self._changed.wait()

    def _check_outcome(self, task: asyncio.Task[None]) -> None:
        if not task.cancelled() and (error := task.exception()):
            self._runtime.breach("no-crash", f"{self.name}: {describe_exception(error)}")
