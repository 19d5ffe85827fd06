"""The node's Prometheus instruments, in their own registry.

Names follow the Prometheus conventions: base units (seconds, bytes), `_total` for counters. Label values come from
closed sets (methods, codes, levels). Key names, principals and request ids are never labels, so the number of
series is bounded and does not reveal who uses which key.
"""

from bisect import bisect_right
from collections.abc import Callable, Mapping, Sequence
from contextvars import Context, ContextVar

from prometheus_client import (
    CollectorRegistry,
    Counter,
    Gauge,
    GCCollector,
    Histogram,
    PlatformCollector,
    ProcessCollector,
)
from prometheus_client.registry import Collector

from qkms.rpc_facts import Kind
from qkms.v1.rpc_table import RPCS

_FAST_S = (0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5)
ROTATIONS = {name for name, rpc in RPCS.items() if rpc.kind is Kind.ROTATION}


class _BulkHistogram(Histogram):
    def observe_all(self, values: Sequence[float]) -> None:
        """Like `observe` for each value, but takes the lock of a bucket only once."""
        ordered = sorted(values)
        counted = 0
        self._sum.inc(sum(ordered))
        for bucket, bound in zip(self._buckets, self._upper_bounds, strict=True):
            if (end := bisect_right(ordered, bound)) > counted:
                bucket.inc(end - counted)
                if (counted := end) == len(ordered):
                    return


class Metrics:
    """All instruments of one node."""

    def __init__(self) -> None:
        self.registry = registry = CollectorRegistry(support_collectors_without_names=True)  # for `name[]`
        self._loop_sources: list[Callable[[], object]] = []
        ProcessCollector(registry=registry)
        PlatformCollector(registry=registry)
        GCCollector(registry=registry)
        self.health: Mapping[str, bool] = {}
        """Last result of each health check, by name."""
        self._checks = Gauge(
            "qkms_health",
            "1 while the health check succeeds; the checks of /health.",
            ("check",),
            registry=registry,
        )
        self._calls = Counter(
            "qkms_rpc_requests",
            "Finished calls, by method, stable code (OK or an error's), and consistency level of the answer.",
            ("method", "code", "consistency"),
            registry=registry,
        )
        self._call_seconds = _BulkHistogram(
            "qkms_rpc_duration_seconds",
            "Time from the start of a call to its answer.",
            ("method",),
            buckets=_FAST_S,
            registry=registry,
        )
        self._of_calls: dict[tuple[str, str, str], tuple[Counter, _BulkHistogram]] = {}
        self.call_counts: dict[str, int] = {}
        """Finished calls by code, for the status."""
        self.calls_in_flight = Gauge(
            "qkms_rpc_in_flight", "Calls in progress, including watches.", registry=registry
        )
        self.watches = Gauge("qkms_watches", "Open watches, which `limits.max_watches` limits.", registry=registry)
        self.abandoned_calls = Counter(
            "qkms_rpc_abandoned",
            "Calls that expired or were cancelled before their response, by method. It leaves out watches, and "
            "calls that expire before the node takes them.",
            ("method",),
            registry=registry,
        )
        self.cross_site_calls = Counter(
            "qkms_cross_site_calls",
            "Calls that carried a secret from a client in another site, by that client's account.",
            registry=registry,
        )
        self._rotations = Counter(
            "qkms_rotations", "Requested rotations, by kind and outcome.", ("kind", "code"), registry=registry
        )
        self._proposals = Counter(
            "qkms_proposals", "Commands proposed by this node, by outcome.", ("outcome",), registry=registry
        )
        self._proposal_seconds = Histogram(
            "qkms_proposal_duration_seconds",
            "Time from a proposal to its committed and applied outcome.",
            buckets=_FAST_S,
            registry=registry,
        )
        self._northbound = Counter(
            "qkms_northbound_requests",
            "Finished requests of encryptors, by protocol, operation and stable code (OK or a refusal's).",
            ("protocol", "operation", "code"),
            registry=registry,
        )
        self._northbound_seconds = Histogram(
            "qkms_northbound_duration_seconds",
            "Time from the start of an encryptor's request to its answer.",
            ("protocol", "operation"),
            buckets=_FAST_S,
            registry=registry,
        )
        self._barriers = Counter(
            "qkms_read_barriers",
            "Read barriers for callers of this node, by outcome.",
            ("outcome",),
            registry=registry,
        )
        self._barrier_seconds = Histogram(
            "qkms_read_barrier_duration_seconds",
            "Duration of read barriers.",
            buckets=_FAST_S,
            registry=registry,
        )

    def northbound_ended(self, protocol: str, operation: str, code: str, seconds: float) -> None:
        """Records the end of a northbound request: OK, or the code of its refusal."""
        self._northbound.labels(protocol, operation, code).inc()
        self._northbound_seconds.labels(protocol, operation).observe(seconds)

    def collect_from(self, collector: Collector) -> None:
        """Adds a collector that is read at each scrape, in the thread that renders it."""
        self.registry.register(collector)

    def read_on_loop[Value](self, read: Callable[[], Value]) -> Callable[[], Value]:
        """Wraps a collector's source that is not thread-safe, so that a scrape reads it in `begin_scrape`."""
        value = ContextVar[Value]("scraped")
        self._loop_sources.append(lambda: value.set(read()))
        return lambda: read() if (scraped := value.get(None)) is None else scraped

    def begin_scrape(self) -> Context:
        """Runs on the event loop. Returns the context in which another thread may read the registry."""
        context = Context()
        for source in self._loop_sources:
            context.run(source)
        return context

    def health_checked(self, results: Mapping[str, bool]) -> None:
        """Records the result of each health check."""
        self.health = results
        for name, healthy in results.items():
            self._checks.labels(name).set(healthy)

    def calls_ended(self, method: str, code: str, consistency: str, seconds: Sequence[float]) -> None:
        """Records the end of calls of `method` ("KeyService/RotateKey"), and how long each took."""
        series = self._of_calls.get((method, code, consistency))
        if series is None:  # looking up the labels takes longer than counting
            series = self._calls.labels(method, code, consistency), self._call_seconds.labels(method)
            self._of_calls[method, code, consistency] = series
        counter, durations = series
        counter.inc(len(seconds))
        self.call_counts[code] = self.call_counts.get(code, 0) + len(seconds)
        durations.observe_all(seconds)
        if method in ROTATIONS:
            self._rotations.labels(method.partition("/")[2], code).inc(len(seconds))

    def proposed(self, outcome: str, seconds: float) -> None:
        """Records the end of a proposal: `committed`, or its error code."""
        self._proposals.labels(outcome).inc()
        self._proposal_seconds.observe(seconds)

    def passed_barrier(self, outcome: str, seconds: float) -> None:
        """Records the end of a read barrier: `confirmed`, or its error code."""
        self._barriers.labels(outcome).inc()
        self._barrier_seconds.observe(seconds)


class ConnectionMetrics:
    """Instruments of the node's own listeners. grpcio reports nothing about its connections."""

    def __init__(self, registry: CollectorRegistry) -> None:
        self._open = Gauge("qkms_connections", "Open connections, by listener.", ("listener",), registry=registry)
        self._dropped = Counter(
            "qkms_connections_dropped",
            "Connections that this node ended, by listener and reason: full, share, timeout, idle, expired, "
            "revoked, untrusted.",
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
