"""Traces calls and exports the spans over OTLP, if the configuration names a collector.

The trace id comes from the caller's `traceparent` (W3C Trace Context) or is generated here. Log lines of one call
therefore share a `trace_id` whether or not traces are exported. Spans contain no names of keys or principals,
because a collector is not trusted by the cluster.

OpenTelemetry is the optional dependency `qkms[tracing]`. It is imported only if tracing is configured.
"""

import re
import secrets
from collections.abc import Iterator
from contextlib import contextmanager
from importlib import import_module
from typing import Any, Protocol

from qkms.fs.installation import advise_extra

_TRACEPARENT = re.compile(r"00-([0-9a-f]{32})-([0-9a-f]{16})-[0-9a-f]{2}")
EXPORT_WAIT_MS = 2_000
TRACE_ID_BYTES = 16


class TracingUnavailable(Exception):
    """Tracing is configured, but its library is not installed."""

    code = "TRACING_UNAVAILABLE"


class Spans(Protocol):
    """Creates and exports spans."""

    def call(self, name: str, traceparent: str | None) -> Any:
        """Context manager for one call to this node's API; yields its trace id (32 hex digits)."""
        ...

    def part(self, name: str) -> Any:
        """Context manager for a part of the current call."""
        ...

    def close(self) -> None:
        """Exports the remaining spans, within a bounded time."""
        ...


def read_trace_id(traceparent: str) -> str:
    """The trace id in a `traceparent` header; empty if there is none."""
    match = _TRACEPARENT.fullmatch(traceparent)
    return match[1] if match and set(match[1]) != {"0"} else ""


class NoSpans:
    """Supplies trace ids for the log, and exports nothing."""

    @contextmanager
    def call(self, name: str, traceparent: str | None) -> Iterator[str]:
        """Yields only the trace id."""
        yield read_trace_id(traceparent or "") or secrets.token_hex(TRACE_ID_BYTES)

    @contextmanager
    def part(self, name: str) -> Iterator[None]:
        """Does nothing."""
        yield

    def close(self) -> None:
        """Does nothing."""


def require_tracing() -> None:
    """Raises TracingUnavailable unless OpenTelemetry's SDK and exporter are installed."""
    try:
        import_module("opentelemetry.sdk.trace")
        import_module("opentelemetry.exporter.otlp.proto.grpc.trace_exporter")
    except ImportError as error:
        raise TracingUnavailable(
            f"tracing is configured, but OpenTelemetry is not installed; {advise_extra('tracing')}"
        ) from error


class OtlpSpans:
    """Exports spans to the OTLP collector at `endpoint` (gRPC). `ratio`: fraction of new traces to sample."""

    def __init__(self, endpoint: str, ratio: float, node_id: str, cluster_id: str) -> None:
        require_tracing()
        from opentelemetry.exporter.otlp.proto.grpc.trace_exporter import OTLPSpanExporter
        from opentelemetry.sdk.resources import Resource
        from opentelemetry.sdk.trace import TracerProvider
        from opentelemetry.sdk.trace.export import BatchSpanProcessor
        from opentelemetry.sdk.trace.sampling import ParentBasedTraceIdRatio
        from opentelemetry.trace import SpanKind, StatusCode
        from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

        resource = Resource.create(
            {"service.name": "qkms-node", "service.instance.id": node_id, "service.namespace": cluster_id}
        )
        self._provider = TracerProvider(resource=resource, sampler=ParentBasedTraceIdRatio(ratio))
        exporter = OTLPSpanExporter(endpoint, insecure=endpoint.startswith("http://"), timeout=2)
        self._provider.add_span_processor(BatchSpanProcessor(exporter))
        self._tracer = self._provider.get_tracer("qkms_node")
        self._server_kind = SpanKind.SERVER
        self._failed = StatusCode.ERROR
        self._propagator = TraceContextTextMapPropagator()

    @contextmanager
    def call(self, name: str, traceparent: str | None) -> Iterator[str]:
        """Creates a server span, as a child of the caller's span if it sent one."""
        parent = self._propagator.extract({"traceparent": traceparent} if traceparent else {})
        with self._span(name, context=parent, kind=self._server_kind) as span:
            yield f"{span.get_span_context().trace_id:032x}"

    @contextmanager
    def part(self, name: str) -> Iterator[None]:
        """Creates a child of the current span."""
        with self._span(name):
            yield

    @contextmanager
    def _span(self, name: str, **options: Any) -> Iterator[Any]:
        """Marks the span with an exception's code, but not its text, which may name keys or principals."""
        with self._tracer.start_as_current_span(
            name, record_exception=False, set_status_on_exception=False, **options
        ) as span:
            try:
                yield span
            except BaseException as error:
                code = getattr(error, "code", None)
                span.set_status(self._failed, code if isinstance(code, str) else type(error).__name__)
                raise

    def close(self) -> None:
        """Exports the remaining spans."""
        self._provider.force_flush(EXPORT_WAIT_MS)
        self._provider.shutdown()
