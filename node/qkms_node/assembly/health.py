"""Reports a node's health over gRPC and HTTP, separately for reads, writes, audit, disk and certificate."""

import asyncio

from qkms_node.api.catalog import CLUSTER_SERVICES, KEY_SERVICES
from qkms_node.assembly.background import Background
from qkms_node.assembly.foundation import Foundation
from qkms_node.frontends.grpc.health import HealthService
from qkms_node.telemetry.health import AUDIT, CERTIFICATE, CLOCK, DISK, READ, READY, WRITE

PERIOD_S = 0.5
_SERVING = "ready", "read", "write"


class Health:
    """Updates the health twice a second. `service` is for grpc.health.v1; HTTP reads the metrics."""

    def __init__(self, base: Foundation, background: Background) -> None:
        self._base = base
        self._background = background
        self.service = HealthService()
        checks = *_SERVING, "certificate", "disk", "clock"
        base.metrics.health_checked(dict.fromkeys(checks, False))

    async def run(self) -> None:
        """Runs forever. If an update fails, the node counts as not ready until the next one succeeds."""
        try:
            while True:
                self._update()
                await asyncio.sleep(PERIOD_S)
        except Exception:
            self._base.metrics.health_checked(dict.fromkeys(self._base.metrics.health, False))
            keys = (each.full_name for each in KEY_SERVICES)
            for service in (READY, READ, WRITE, AUDIT, CERTIFICATE, DISK, CLOCK, *keys):
                self.service.set(service, False)
            raise

    def stop(self) -> None:
        """Tells every load balancer that the node is stopping."""
        self._base.serving.is_stopping = True
        self._base.metrics.health_checked({**self._base.metrics.health, **dict.fromkeys(_SERVING, False)})
        self.service.stop()

    def _update(self) -> None:
        status = self._base.replica.status()
        audit = self._background.anchorer
        self._base.serving.has_expired_certificate = self._background.certificates.has_expired
        ready = self._base.serving.is_ready()
        read = self._base.serving.serves_keys()
        write = read and status.leader_id is not None
        certificate = not self._background.certificates.warnings
        self._base.metrics.health_checked(
            {
                "ready": ready,
                "read": read,
                "write": write,
                "certificate": certificate,
                "disk": not status.disk_problem,
                "clock": not status.clock_problem,
            }
        )
        for service in (READ, *(each.full_name for each in KEY_SERVICES)):
            self.service.set(service, read)
        self.service.set(READY, ready)
        self.service.set(WRITE, write)
        self.service.set(AUDIT, not audit.failure)
        self.service.set(CERTIFICATE, certificate)
        self.service.set(DISK, not status.disk_problem)
        self.service.set(CLOCK, not status.clock_problem)
        for service in ("", *(each.full_name for each in CLUSTER_SERVICES)):
            self.service.set(service, True)
