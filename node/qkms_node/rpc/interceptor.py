"""gRPC interceptor: authentication, errors, metrics, tracing, logging, audit.

The interceptor takes the caller's principal from its certificate, converts every
QkmsError to a gRPC status, and hides any other exception behind an incident number. It
counts, times and traces each call, and logs it in one line with its trace and request
id. Authentication comes first, so no servicer runs without a principal.
"""

from __future__ import annotations

import asyncio
import contextvars
import time
import uuid
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Any, Protocol

import grpc
import grpc.aio
import structlog

from qkms.carrying import CRYPTO_GROUP, CRYPTO_PORT, SERVICE
from qkms_node.access.identity import principal as principal_of
from qkms_node.access.trail import Trail, trail
from qkms_node.api.errors import DETAILS_KEY, rich_status, status_code
from qkms_node.errors import QkmsError, fault
from qkms_node.rpc.call_audit import CallAudit
from qkms_node.service.freshness import Level
from qkms_node.service.refusals import RefusalCheck
from qkms_node.telemetry.metrics import Metrics
from qkms_node.telemetry.traces import NoSpans, Spans

log = structlog.get_logger(__name__)

caller: contextvars.ContextVar[str] = contextvars.ContextVar("caller")
"""The principal of the current call."""

ANONYMOUS = "anonymous"
"""The principal of callers at the enrolment listener, which requires no certificate."""

# These need no principal: health checks and server reflection.
OPEN_PREFIXES = ("/grpc.health.v1.Health/", "/grpc.reflection.")

Handler = Callable[[Any, Any], Any]


class Quick(Protocol):
    """Serves some calls faster (`rpc.quick_calls`)."""

    def serves(self, path: str) -> bool:
        """Whether to ask for this method."""
        ...

    async def single(self, path: str, request: Any, context: grpc.aio.ServicerContext[Any, Any]) -> bytes | None:
        """The serialized response, counted, logged and audited; or None."""
        ...


class CallInterceptor(grpc.aio.ServerInterceptor):
    """Wraps every method with authentication, error handling, metrics, logging and audit."""

    def __init__(
        self,
        hint: Callable[[QkmsError], dict[str, str]],
        metrics: Metrics,
        spans: Spans,
        audit: CallAudit,
        refusals: RefusalCheck,
        *,
        anonymous: bool = False,
        quick: Quick | None = None,
        crypto_port: str = "",
    ) -> None:
        self._hint = hint
        self._anonymous = anonymous
        self._metrics = metrics
        self._spans = spans
        self._no_spans = NoSpans()
        self._audit = audit
        self._refusals = refusals
        self._quick = quick
        self._crypto_port = crypto_port

    async def intercept_service(
        self,
        continuation: Callable[[grpc.HandlerCallDetails], Awaitable[grpc.RpcMethodHandler[Any, Any] | None]],
        handler_call_details: grpc.HandlerCallDetails,
    ) -> grpc.RpcMethodHandler[Any, Any] | None:
        """Wraps the method's handler."""
        handler = await continuation(handler_call_details)
        method: str = handler_call_details.method
        if handler is None or method.startswith(OPEN_PREFIXES):
            return handler
        return wrapped(
            handler,
            lambda inner: self._unary(method, inner),
            lambda inner: self._bidirectional(method, inner),
            lambda inner: self._stream(method, inner),
        )

    async def serve(
        self, method: str, request: Any, context: grpc.aio.ServicerContext[Any, Any], inner: Handler
    ) -> Any:
        """Handles a call with one response: a unary RPC, or a call in Batch or Stream. Raises only QkmsError."""
        with self._begin(method, request, context, self._spans) as call:
            try:
                call.identify(context)
                response = await self._refusals.run(lambda: inner(request, context))
                await call.answered("OK")
            except QkmsError as error:
                raise await self._refused(call, error) from None
            except Exception as error:
                raise await self._refused(call, call.incident(error)) from None
            except asyncio.CancelledError:
                call.cancelled()
                raise
            call.end("OK", _consistency(response))
            return response

    def _unary(self, method: str, inner: Handler) -> Handler:
        quick = self._quick if self._quick is not None and self._quick.serves(method) else None

        offers = bool(self._crypto_port) and method.startswith(f"/{SERVICE}/")

        async def handle(request: Any, context: grpc.aio.ServicerContext[Any, Any]) -> Any:
            if offers:
                context.set_trailing_metadata(((CRYPTO_PORT, self._crypto_port), CRYPTO_GROUP))
            if quick is not None:
                response = await quick.single(method, request, context)
                if response is not None:
                    return response
            try:
                return await self.serve(method, request, context, inner)
            except QkmsError as error:
                await _abort(context, error)

        return handle

    def _bidirectional(self, method: str, inner: Handler) -> Handler:
        async def handle(requests: Any, context: grpc.aio.ServicerContext[Any, Any]) -> None:
            with self._begin(method, None, context, self._no_spans) as call:
                try:
                    call.identify(context)
                    await call.answered("STREAMING")
                    await inner(requests, context)
                    await call.answered("OK")
                except QkmsError as error:
                    await _abort(context, await self._refused(call, error))
                except Exception as error:
                    await _abort(context, await self._refused(call, call.incident(error)))
                except asyncio.CancelledError:
                    call.cancelled()
                    raise
                else:
                    call.end("OK")

        return handle

    def _stream(self, method: str, inner: Handler) -> Handler:
        async def handle(request: Any, context: grpc.aio.ServicerContext[Any, Any]) -> AsyncIterator[Any]:
            async def start() -> tuple[Any, AsyncIterator[Any]]:
                responses = inner(request, context)
                return await anext(responses), responses

            # A stream may be open for days, so it gets no span.
            with self._begin(method, request, context, self._no_spans) as call:
                try:
                    call.identify(context)
                    first, responses = await self._refusals.run(start)
                    # A stream has two audit records: one before its first response, one at its end.
                    await call.answered("STREAMING")
                    yield first
                    async for response in responses:
                        yield response
                    await call.answered("OK")
                except QkmsError as error:
                    await _abort(context, await self._refused(call, error))
                except Exception as error:
                    await _abort(context, await self._refused(call, call.incident(error)))
                except (asyncio.CancelledError, GeneratorExit):
                    call.cancelled()
                    raise
                else:
                    call.end("OK")

        return handle

    @contextmanager
    def _begin(
        self, method: str, request: Any, context: grpc.aio.ServicerContext[Any, Any], spans: Spans
    ) -> Iterator[_Call]:
        name = method.removeprefix("/qkms.v1.")
        sent = {key: value for key, value in context.invocation_metadata() or () if isinstance(value, str)}
        ids = {"request_id": request.request_id} if getattr(request, "request_id", "") else {}
        with (
            spans.call(name, sent.get("traceparent")) as trace_id,
            structlog.contextvars.bound_contextvars(trace_id=trace_id, **ids),
            self._metrics.calls_in_flight.track_inprogress(),
        ):
            yield _Call(name, request, self._metrics, self._audit, self._anonymous)

    async def _refused(self, call: _Call, error: QkmsError) -> QkmsError:
        """Audits a failed call, and returns the error to send to the caller."""
        try:
            await call.answered(error.code)
        except QkmsError as unaudited:
            error = unaudited
        error.metadata |= self._hint(error)
        call.end(error.code)
        return error


def wrapped(
    handler: grpc.RpcMethodHandler[Any, Any],
    unary: Callable[[Handler], Handler],
    bidirectional: Callable[[Handler], Handler],
    stream: Callable[[Handler], Handler],
) -> grpc.RpcMethodHandler[Any, Any]:
    """The same method with its function wrapped, by kind. The function may also return a serialized response."""
    around = handler.request_deserializer, _unless_serialized(handler.response_serializer)
    if handler.unary_unary is not None:
        return grpc.unary_unary_rpc_method_handler(unary(handler.unary_unary), *around)
    if handler.stream_stream is not None:
        return grpc.stream_stream_rpc_method_handler(bidirectional(handler.stream_stream), *around)
    assert handler.unary_stream is not None
    return grpc.unary_stream_rpc_method_handler(stream(handler.unary_stream), *around)


async def _abort(context: grpc.aio.ServicerContext[Any, Any], error: QkmsError) -> None:
    await context.abort(status_code(error), error.message, trailing_metadata=((DETAILS_KEY, rich_status(error)),))


class _Call:
    """One call: its log line, metrics and audit record."""

    def __init__(self, method: str, request: Any, metrics: Metrics, audit: CallAudit, anonymous: bool) -> None:
        self._method = method
        self._request = request
        self._anonymous = anonymous
        self._metrics = metrics
        self._audit = audit
        self._trail = Trail()
        self._principal = ""
        self._start = time.perf_counter()

    def identify(self, context: grpc.aio.ServicerContext[Any, Any]) -> None:
        """Authenticates the caller. Raises QkmsError if that fails, or if calls cannot be audited."""
        self._principal = ANONYMOUS if self._anonymous else principal_of(context.auth_context())
        caller.set(self._principal)
        trail.set(self._trail)
        self._audit.admit(self._method)

    async def answered(self, code: str) -> None:
        """Returns once the call's outcome is in the audit log. Raises QkmsError."""
        await self._audit.answered(self._method, self._principal, self._request, self._trail, code)

    def cancelled(self) -> None:
        """Records a call that the caller cancelled; it may have had an effect."""
        self._audit.ended(self._method, self._principal, self._request, self._trail, "CANCELLED")

    def incident(self, error: Exception) -> QkmsError:
        """Logs the type and location of an unexpected exception; the caller only gets an incident number."""
        number = uuid.uuid4().hex[:12]
        log.error("rpc.incident", incident=number, method=self._method, **fault(error))
        return QkmsError(
            "INTERNAL",
            f"internal error; search the node's log for incident {number}",
            incident=number,
        )

    def end(self, code: str, consistency: str = "none") -> None:
        seconds = time.perf_counter() - self._start
        self._metrics.calls_ended(self._method, code, consistency, [seconds])
        log.info(
            "rpc.call", method=self._method, principal=self._principal, code=code, ms=round(seconds * 1000, 2)
        )


def _unless_serialized(serialize: Callable[[Any], bytes] | None) -> Callable[[Any], bytes]:
    assert serialize is not None
    return lambda response: response if isinstance(response, bytes) else serialize(response)


def _consistency(response: Any) -> str:
    """The consistency level in the header of a response."""
    header = getattr(response, "header", None)
    return Level(header.consistency).name if header is not None and header.consistency else "none"
