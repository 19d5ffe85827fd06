"""An HTTP server that no client can block.

Each connection has a thread, and one deadline for TLS handshake, request and answer together. If too many are
open, the oldest one is cut: idle connections cannot keep out new ones.
"""

import socket
import ssl
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from socketserver import TCPServer
from typing import Any
from wsgiref.simple_server import WSGIRequestHandler

import structlog
from prometheus_client.exposition import ThreadingWSGIServer

log = structlog.get_logger(__name__)

DEADLINE_S = 15.0  # Prometheus waits 10 s by default
MAX_OPEN = 32
PEER = "qkms.peer_certificate"
"""Key of the client's verified certificate in the WSGI environment; missing without TLS."""


class BoundedServer(ThreadingWSGIServer):
    """Serves HTTP, or HTTPS with the current TLS context of `context`. Raises OSError if it cannot listen."""

    request_queue_size = MAX_OPEN

    def __init__(self, host: str, port: int, context: Callable[[], ssl.SSLContext] | None) -> None:
        self._context = context
        self._open: dict[socket.socket, float] = {}
        self._lock = threading.Lock()
        self.address_family = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)[0][0]
        super().__init__((host, port), _Handler)

    def server_bind(self) -> None:
        """Binds without the look-up of the host's full name, which can take seconds."""
        TCPServer.server_bind(self)
        self.server_name, self.server_port = self.server_address[:2]  # type: ignore[assignment]
        self.setup_environ()

    def process_request_thread(self, request: Any, client_address: Any) -> None:
        """Serves one connection on its thread."""
        try:
            connection = request.dup()  # `request` itself will belong to the TLS socket
        except OSError:
            self.shutdown_request(request)
            return
        self._add(connection)
        try:
            super().process_request_thread(request, client_address)
        finally:
            with self._lock:
                self._open.pop(connection, None)
            connection.close()

    def finish_request(self, request: Any, client_address: Any) -> None:
        """Shakes hands, if there is TLS, and answers."""
        if self._context is None:
            super().finish_request(request, client_address)
            return
        with self._context().wrap_socket(request, server_side=True, do_handshake_on_connect=False) as secured:
            try:
                secured.do_handshake()
            except ssl.SSLError:
                # Wait for the client to close. Otherwise it may never see the alert with the reason.
                secured.shutdown(socket.SHUT_WR)
                while secured.recv(4_096):
                    pass
                raise
            super().finish_request(secured, client_address)

    def service_actions(self) -> None:
        """Cuts the connections that are over their deadline; called twice a second."""
        latest = time.monotonic() - DEADLINE_S
        with self._lock:
            for connection, begun in self._open.items():
                if begun < latest:
                    _cut(connection)

    def handle_error(self, request: Any, client_address: Any) -> None:
        """Logs errors of this program. Clients may break off or fail the handshake at any time."""
        error = sys.exc_info()[1]
        level = log.debug if isinstance(error, OSError) else log.error
        level("metrics.connection_failed", kind=type(error).__name__)

    def _add(self, connection: socket.socket) -> None:
        with self._lock:
            if len(self._open) >= MAX_OPEN:
                oldest = next(iter(self._open))
                del self._open[oldest]
                _cut(oldest)
            self._open[connection] = time.monotonic()


class _Handler(WSGIRequestHandler):
    def get_environ(self) -> dict[str, Any]:
        """Adds the client's certificate."""
        environ: dict[str, Any] = super().get_environ()
        if isinstance(self.connection, ssl.SSLSocket):
            environ[PEER] = self.connection.getpeercert()
        return environ

    def log_message(self, format: str, *args: Any) -> None:
        """Does not log scrapes."""


def _cut(connection: socket.socket) -> None:
    """Ends a connection at once; its thread sees the end and finishes."""
    with suppress(OSError):
        connection.shutdown(socket.SHUT_RDWR)
