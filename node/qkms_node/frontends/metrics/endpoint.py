"""HTTP endpoint for operators: `/metrics` for Prometheus, `/health/...` for process monitors.

    /metrics        Prometheus text format
    /health/live    200 while the process answers
    /health/read    200 while bounded reads are served, else 503
    /health/write   200 while writes are accepted, else 503

It serves nothing secret and changes nothing. Without a `Door` it has neither TLS nor authentication, so the
configuration allows it on loopback addresses only.
"""

import json
import ssl
import threading
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import Any

from prometheus_client import CollectorRegistry
from prometheus_client.exposition import make_wsgi_app

from qkms_node.errors import QkmsError
from qkms_node.frontends.metrics.bounded_server import PEER, BoundedServer
from qkms_qkd.identity import PeerCertificate

Health = Callable[[], Mapping[str, bool]]


@dataclass(frozen=True)
class Door:
    """Protects an endpoint that other machines can reach. Both functions are called on threads of the endpoint.

    `context`: the current TLS context, which requires a client certificate. `refusal`: why the owner of a
    certificate may not read; None if it may.
    """

    context: Callable[[], ssl.SSLContext]
    refusal: Callable[[PeerCertificate], QkmsError | None]


class Endpoint:
    """Serves on its own threads from `start` to `stop`. `health`: current health by name."""

    def __init__(
        self,
        listen: str,
        registry: CollectorRegistry,
        health: Health,
        door: Door | None = None,
        field: str = "metrics.listen",
    ) -> None:
        self._listen = listen
        self._metrics = make_wsgi_app(registry)
        self._health = health
        self._door = door
        self._field = field
        self._server: BoundedServer | None = None

    def start(self) -> int:
        """Binds, serves, and returns the port. Raises OSError."""
        host, _, port = self._listen.rpartition(":")
        context = self._door.context if self._door is not None else None
        try:
            server = self._server = BoundedServer(host.strip("[]"), int(port), context)
        except OSError as error:
            raise OSError(f"{self._field}: {self._listen} cannot be bound: {error.strerror or error}") from error
        server.set_app(self._answer)
        threading.Thread(target=server.serve_forever, name="qkms-metrics", daemon=True).start()
        return server.server_port

    def stop(self) -> None:
        """Stops listening; does not wait for scrapes in progress."""
        if self._server is not None:
            self._server.shutdown()
            self._server.server_close()
            self._server = None

    def _answer(self, environ: dict[str, Any], start_response: Any) -> Iterable[bytes]:
        path = environ["PATH_INFO"]
        if environ["REQUEST_METHOD"] not in ("GET", "HEAD"):
            return _plain(start_response, "405 Method Not Allowed", {"error": "only GET and HEAD are supported"})
        if self._door is not None and (refusal := self._door.refusal(environ[PEER])):
            status = "403 Forbidden" if refusal.retry_after_s is None else "503 Service Unavailable"
            return _plain(start_response, status, {"error": refusal.message})
        if path == "/metrics":
            found: Iterable[bytes] = self._metrics(environ, start_response)
            return found
        if path == "/health/live":
            return _plain(start_response, "200 OK", {"live": True})
        served = self._health()
        name = path.removeprefix("/health/")
        if path.startswith("/health/") and name in served:
            status = "200 OK" if served[name] else "503 Service Unavailable"
            return _plain(start_response, status, served)
        known = "/metrics, /health/live, " + ", ".join(f"/health/{known}" for known in served)
        return _plain(start_response, "404 Not Found", {"error": f"not found; available: {known}"})


def _plain(start_response: Any, status: str, body: Mapping[str, object]) -> list[bytes]:
    data = json.dumps(dict(body)).encode() + b"\n"
    start_response(status, [("Content-Type", "application/json"), ("Content-Length", str(len(data)))])
    return [data]
