"""Metrics of the connections at the node's own listeners. grpcio reports nothing about its connections."""

from collections.abc import Callable

from prometheus_client import CollectorRegistry, Counter, Gauge


class ConnectionMetrics:
    """Label values are closed sets: names of listeners, the groups that TLS offers, and the reasons below."""

    def __init__(self, registry: CollectorRegistry) -> None:
        self._open = Gauge("qkms_connections", "Open connections, by listener.", ("listener",), registry=registry)
        self._dropped = Counter(
            "qkms_connections_dropped",
            "Connections that this node ended, by listener and reason: full, share, timeout, idle, expired, "
            "untrusted.",
            ("listener", "reason"),
            registry=registry,
        )
        self._handshakes = Counter(
            "qkms_tls_handshakes",
            "Successful TLS handshakes, by listener and key exchange group.",
            ("listener", "group"),
            registry=registry,
        )
        self._failures = Counter(
            "qkms_tls_handshake_failures", "Failed TLS handshakes, by listener.", ("listener",), registry=registry
        )

    def observe_open(self, listener: str, count: Callable[[], int]) -> None:
        """Reports `count()` as the number of open connections at each scrape."""
        self._open.labels(listener).set_function(count)

    def dropped(self, listener: str, reason: str) -> None:
        """Counts a connection that this node ended."""
        self._dropped.labels(listener, reason).inc()

    def handshake_succeeded(self, listener: str, group: str) -> None:
        """Counts a handshake."""
        self._handshakes.labels(listener, group).inc()

    def handshake_failed(self, listener: str) -> None:
        """Counts a failed handshake."""
        self._failures.labels(listener).inc()
