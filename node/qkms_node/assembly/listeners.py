"""Creates a node's listeners: gRPC with all its services, the northbound protocols, and metrics over TLS.

`node` decides when they start and stop. The audit archive runs as long as they do.
"""

import asyncio
from typing import TYPE_CHECKING

import structlog
from grpc_health.v1 import health

from qkms_node.assembly.api import build_api
from qkms_node.assembly.background import Background
from qkms_node.assembly.foundation import Foundation, now_ms
from qkms_node.assembly.integrations import IntegrationMaker
from qkms_node.assembly.own_listeners import OwnListeners
from qkms_node.assembly.remote_metrics import remote_metrics
from qkms_node.frontends.grpc.server import GrpcListeners
from qkms_node.frontends.http2.calls import CryptoCalls
from qkms_node.frontends.http2.connection import Connection
from qkms_node.service.audit.archiving import Archiving
from qkms_node.service.background_loop import lasting
from qkms_node.service.cluster.roster import Roster
from qkms_node.service.crypto.message_keys import MessageKeys
from qkms_node.service.keys.watch import Watch
from qkms_node.service.sae_keys import SaeKeyLimits, SaeKeys
from qkms_node.telemetry.audit import ArchiveState
from qkms_node.telemetry.files import FileState

if TYPE_CHECKING:
    from qkms_node.frontends.sae.listeners import Northbound

log = structlog.get_logger(__name__)


class Listeners:
    """The node's listeners. They are bound when created, and serve once started."""

    def __init__(
        self, base: Foundation, background: Background, health_servicer: health.aio.HealthServicer
    ) -> None:
        self._base = base
        self._archiving = Archiving(base.config, self._ledger_s)
        self._archive_loop: asyncio.Task[None] | None = None
        guard, store, proposer, freshness = base.guard, base.store, base.proposer, base.freshness
        self._watch = Watch(guard, store, freshness)
        roster = Roster(
            base.config.node.id,
            guard,
            base.members,
            background.membership,
            base.replica,
            store,
            proposer,
            freshness,
        )
        self.api = build_api(base, background, self._archiving, self._watch, roster)
        self._grpc = GrpcListeners(base.config, self.api, health_servicer)
        self._northbound = make_northbound(base)
        message_keys = MessageKeys(guard, background.versions, base.work)
        self.own = OwnListeners(base.config, base.metrics)
        IntegrationMaker(base, self.api, message_keys, roster).add_to(self.own)
        base.metrics.collect_from(FileState(base.config))
        base.metrics.collect_from(ArchiveState(self._archiving.figures))
        self._metrics = remote_metrics(base)
        crypto = CryptoCalls(self.api)
        self.own.add("crypto", lambda: Connection(crypto))

    async def start(self) -> None:
        """Returns when every listener accepts calls."""
        if self._northbound is not None:
            await self._northbound.start()
        await self.own.start()
        await self._grpc.start()
        if self._metrics is not None:
            log.info("node.metrics_over_tls", port=self._metrics.start())
        self._archive_loop = asyncio.create_task(lasting("archive", self._archiving.run), name="archive")

    async def stop(self, drain_s: float) -> None:
        """Ends streams immediately; gives other calls in progress `drain_s` to finish."""
        self._watch.close()
        self.api.batches.close()
        if self._northbound is not None:
            await self._northbound.stop()
        await self.own.stop(drain_s)
        await self._grpc.stop(drain_s)
        if self._metrics is not None:
            self._metrics.stop()
        if self._archive_loop is not None:
            self._archive_loop.cancel()

    def _ledger_s(self) -> float:
        with self._base.store.view() as state:
            return state.time_ms / 1000


def make_northbound(base: Foundation) -> "Northbound | None":
    """Creates the northbound listeners, if configured."""
    section = base.config.northbound
    if section is None:
        return None
    # The HTTP server is loaded only where it is used.
    from qkms_node.frontends.sae.listeners import Northbound
    from qkms_node.frontends.sae.supply import ClusterSupply

    limits = SaeKeyLimits(section.max_waiting, section.max_uncollected_ms)
    keys = SaeKeys(base.guard, base.store, base.roots, base.proposer, base.freshness, limits)
    supply = ClusterSupply(section, base.config.cluster.id, base.config.node.id, keys, base.refusals)
    return Northbound(base.config, section, supply, base.calls, base.metrics, base.spans, now_ms)
