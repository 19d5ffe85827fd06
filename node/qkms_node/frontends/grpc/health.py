"""grpc.health.v1.Health.

grpcio's own servicer writes to its watchers under a lock that updates need too, so one client that does not read
would freeze the node's health, and its shutdown.
"""

import asyncio
from collections.abc import AsyncIterator

import grpc
from grpc_health.v1.health_pb2 import HealthCheckRequest, HealthCheckResponse

from qkms_node.frontends.grpc.callers import Context

_RESPONSES = {
    True: HealthCheckResponse(status=HealthCheckResponse.SERVING),
    False: HealthCheckResponse(status=HealthCheckResponse.NOT_SERVING),
    None: HealthCheckResponse(status=HealthCheckResponse.SERVICE_UNKNOWN),
}


class HealthService:
    """Whether each service is serving; the empty name stands for the whole node."""

    def __init__(self) -> None:
        self._serving = {"": True}
        self._changed = asyncio.Event()
        self._stopping = False

    def set(self, service: str, serving: bool) -> None:
        """Updates a service, unless the node is stopping."""
        if not self._stopping and self._serving.get(service) is not serving:
            self._serving[service] = serving
            self._changed.set()
            self._changed = asyncio.Event()

    def stop(self) -> None:
        """Reports NOT_SERVING for everything from now on."""
        for service in self._serving:
            self.set(service, False)
        self._stopping = True

    async def Check(self, request: HealthCheckRequest, context: Context) -> AsyncIterator[HealthCheckResponse]:
        if request.service not in self._serving:
            await context.abort(grpc.StatusCode.NOT_FOUND)
        yield _RESPONSES[self._serving[request.service]]

    async def Watch(self, request: HealthCheckRequest, context: Context) -> AsyncIterator[HealthCheckResponse]:
        sent = None
        while True:
            changed = self._changed
            response = _RESPONSES[self._serving.get(request.service)]
            if response is not sent:
                yield (sent := response)
            await changed.wait()
