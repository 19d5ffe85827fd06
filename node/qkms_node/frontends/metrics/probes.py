"""Answers the HTTP probes of a kubelet (`qkms-node serve --probe-listen`).

A kubelet has no certificate, and calls from outside the pod. So a response is a status alone, without a reason.
"""

from qkms_node.api.caller import Caller
from qkms_node.errors import QkmsError
from qkms_node.frontends.http import HttpError, Request, Response
from qkms_node.telemetry.metrics import Metrics


class Probes:
    """See http.Frontend."""

    max_body = 0

    def __init__(self, metrics: Metrics) -> None:
        self._metrics = metrics

    async def authenticate(self, request: Request) -> Caller:
        """There are no credentials."""
        return request.caller

    async def serve(self, caller: Caller, request: Request) -> Response:
        """Responds with 200 if the check passes, and otherwise with 503."""
        checks = {"/health/live": True, "/health/ready": self._metrics.health["ready"]}
        if request.path not in checks:
            return Response(404)
        if request.method not in ("GET", "HEAD"):
            return Response(405, headers={"Allow": "GET, HEAD"})
        return Response(200 if checks[request.path] else 503)

    async def refuse(self, caller: Caller, request: Request, error: QkmsError) -> Response:
        """Responds with a status alone."""
        return Response(error.status if isinstance(error, HttpError) else 503)
