"""Reports a node's health over gRPC and HTTP, separately for reads, writes, audit, disk and certificate."""

import asyncio

from grpc_health.v1 import health, health_pb2

from qkms_node.api.catalog import CLUSTER_SERVICES, KEY_SERVICES
from qkms_node.assembly.background import Background
from qkms_node.assembly.foundation import Foundation
from qkms_node.health_aspects import AUDIT, CERTIFICATE, CLOCK, DISK, READ, WRITE

PERIOD_S = 0.5


class Health:
    """Updates the health twice a second. `servicer` is for grpc.health.v1; HTTP reads the metrics."""

    def __init__(self, base: Foundation, background: Background) -> None:
        self._base = base
        self._background = background
        self.servicer = health.aio.HealthServicer()
        base.metrics.health_checked(dict.fromkeys(("read", "write", "certificate", "disk", "clock"), False))

    async def run(self) -> None:
        """Runs forever."""
        while True:
            await self._update()
            await asyncio.sleep(PERIOD_S)

    async def _update(self) -> None:
        bound_s = self._base.config.limits.default_max_staleness_ms / 1000
        status = self._base.replica.status()
        fresh = status.staleness_s is not None and status.staleness_s <= bound_s
        with self._base.store.view() as state:
            ready = self._base.holds_root(state)
        audit = self._background.audit
        read = fresh and ready and not audit.refuses
        write = read and status.leader_id is not None
        certificate = not self._background.certificates.warnings
        self._base.metrics.health_checked(
            {
                "read": read,
                "write": write,
                "certificate": certificate,
                "disk": not status.disk_problem,
                "clock": not status.clock_problem,
            }
        )
        for service in (READ, *(each.full_name for each in KEY_SERVICES)):
            await self._set(service, read)
        await self._set(WRITE, write)
        await self._set(AUDIT, not audit.failure)
        await self._set(CERTIFICATE, certificate)
        await self._set(DISK, not status.disk_problem)
        await self._set(CLOCK, not status.clock_problem)
        for service in ("", *(each.full_name for each in CLUSTER_SERVICES)):
            await self._set(service, True)

    async def _set(self, service: str, serving: bool) -> None:
        response = health_pb2.HealthCheckResponse
        await self.servicer.set(service, response.SERVING if serving else response.NOT_SERVING)
