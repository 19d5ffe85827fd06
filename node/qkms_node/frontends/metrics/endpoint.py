"""HTTP endpoint for operators: `/metrics` for Prometheus, `/health/...` for process monitors.

    /metrics        Prometheus text format
    /health/live    200 while the process answers
    /health/read    200 while the node serves keys, else 503
    /health/write   200 while writes are accepted, else 503

It serves nothing secret and changes nothing. `metrics.listen` has neither TLS nor authentication, so the
configuration allows it on loopback addresses only.
"""

import asyncio
import json
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import urlsplit

import structlog
from prometheus_client.exposition import make_wsgi_app

from qkms_node.api.caller import Caller
from qkms_node.api.catalog import Api
from qkms_node.errors import QkmsError
from qkms_node.frontends.http import HttpError, Request, Response
from qkms_node.telemetry.metrics import Metrics

log = structlog.get_logger(__name__)

# A scrape takes tens of milliseconds, which calls must not wait for. One thread bounds what many scrapes cost.
_renderer = ThreadPoolExecutor(1, thread_name_prefix="qkms-metrics")


class Endpoint:
    """See http.Frontend. With `api`, callers need the permission `metrics.read`."""

    max_body = 4 << 10

    def __init__(self, metrics: Metrics, api: Api | None) -> None:
        self._metrics = metrics
        self._exposition = make_wsgi_app(metrics.registry)
        self._api = api

    async def authenticate(self, request: Request) -> Caller:
        """The client certificate is the only credential."""
        return request.caller

    async def serve(self, caller: Caller, request: Request) -> Response:
        """Answers a scrape or a health check."""
        if request.method not in ("GET", "HEAD"):
            return _json(405, {"error": "only GET and HEAD are supported"})
        if self._api is not None:
            await self._api.pipeline.call(caller, self._api.metrics.admit, None)
        path = request.path
        health = self._metrics.health
        if path == "/metrics":
            scrape = self._metrics.begin_scrape()
            return await asyncio.get_running_loop().run_in_executor(_renderer, scrape.run, self._render, request)
        if path == "/health/live":
            return _json(200, {"live": True})
        name = path.removeprefix("/health/")
        if path.startswith("/health/") and name in health:
            return _json(200 if health[name] else 503, health)
        known = "/metrics, /health/live, " + ", ".join(f"/health/{known}" for known in health)
        return _json(404, {"error": f"not found; available: {known}"})

    async def refuse(self, caller: Caller, request: Request, error: QkmsError) -> Response:
        """Answers with 403, or with 503 if a retry may succeed."""
        if isinstance(error, HttpError):
            log.debug("metrics.connection_failed", kind=f"HTTP_{error.status}")
            return _json(error.status, {"error": error.message})
        return _json(403 if error.retry_after_s is None else 503, {"error": error.message})

    def _render(self, request: Request) -> Response:
        """The library chooses format and compression, and filters by `name[]`."""
        environ = {
            "REQUEST_METHOD": "GET",
            "PATH_INFO": request.path,
            "QUERY_STRING": urlsplit(request.target).query,
            "HTTP_ACCEPT": request.headers.get("accept"),
            "HTTP_ACCEPT_ENCODING": request.headers.get("accept-encoding"),
        }
        headers: dict[str, str] = {}
        body = b"".join(self._exposition(environ, lambda _, given: headers.update(given)))
        return Response(200, body, headers, headers.pop("Content-Type"))


def _json(status: int, content: Mapping[str, object]) -> Response:
    return Response(status, json.dumps(dict(content)).encode() + b"\n")
