"""The simulated KME's HTTP server, on aiohttp: JSON responses, bounded bodies, the caller's certificate,
listeners.

Nothing here makes decisions, and no response holds a stack trace.
"""

import asyncio
import logging
import ssl
import uuid
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

import msgspec
import structlog
from aiohttp import web
from aiohttp.http import HttpProcessingError

from qkms.faults import fault
from qkms.net.sockets import open_listeners
from qkms_qkd.http.identity import PeerCertificate, principal
from qkms_qkd.serving import messages
from qkms_qkd.serving.messages import Api, Request, Response, Route
from qkms_qkd.serving.supply import Caller, Supply

log = structlog.get_logger(__name__)

BODY_TIMEOUT_S = 10.0
Handler = Callable[[web.Request], Awaitable[web.Response]]
_BACKLOG = 128
_SHUTDOWN_S = 1.0
_Respond = Callable[[web.Request], Awaitable[web.StreamResponse]]


def json_response(value: object, status: int = 200) -> web.Response:
    """A JSON response."""
    return as_aiohttp(Response(status, msgspec.json.encode(value)))


def refusal(status: int, message: str, details: list[dict[str, Any]] | None = None) -> web.Response:
    """The error format of ETSI GS QKD 014 clause 6.5."""
    return as_aiohttp(messages.refusal(status, message, details=details or ()))


def no_body(status: int) -> web.Response:
    """A response without a body."""
    return web.Response(status=status)


def add_routes(
    router: web.UrlDispatcher, api: Api, supply: Supply, identify: Callable[[PeerCertificate], Caller | None]
) -> None:
    """Serves `api` with the keys of `supply`. `identify` returns the SAE of a certificate, if it is one."""

    async def handle(route: Route, request: web.Request) -> web.Response:
        certificate = peer_certificate(request)
        caller = identify(certificate)
        if caller is None:
            reason = "the certificate names no SAE of this KME"
            return as_aiohttp(api.refuse_unknown_sae(principal(certificate), request.path, reason))
        name = request.match_info.get("name", "")
        query = list(request.query.items())
        parsed = Request(request.method, request.path, name, query, await read_body(request))
        return as_aiohttp(await api.handle(route, supply, caller, parsed))

    for route in api.routes:
        for method in route.methods:
            router.add_route(method, route.path, partial(handle, route))


def as_aiohttp(response: Response) -> web.Response:
    """Converts a response for aiohttp."""
    if not response.body:
        return no_body(response.status)
    headers = {"Cache-Control": "no-store", **response.headers}  # it may hold a key
    return web.Response(
        body=response.body, status=response.status, content_type="application/json", headers=headers
    )


def peer_certificate(request: web.Request) -> PeerCertificate:
    """The certificate that the caller proved in the TLS handshake."""
    transport = request.transport
    certificate = transport.get_extra_info("peercert") if transport is not None else None
    return certificate or {}


async def read_body(request: web.Request) -> bytes:
    """The body, within the size limit of the application and the time limit here."""
    async with asyncio.timeout(BODY_TIMEOUT_S):
        return await request.read()


@web.middleware
async def plain_errors(request: web.Request, handler: _Respond) -> web.StreamResponse:
    """Turns unexpected errors into responses of the same form, and logs them."""
    try:
        return await handler(request)
    except web.HTTPRequestEntityTooLarge:
        return refusal(400, "the request body is too large")
    except web.HTTPException as error:
        return refusal(error.status, error.reason)
    except TimeoutError, ConnectionError:
        return refusal(400, "the request body did not arrive in time")
    except Exception as error:
        incident = uuid.uuid4().hex
        # The exception's text and a traceback with values might hold a secret, so neither is logged.
        kind = type(error).__name__
        log.error(
            "face.internal_error", incident=incident, path=request.path, error=kind, where=fault(error)["where"]
        )
        return refusal(503, f"internal error; the log has incident {incident}")


async def listen(
    application: web.Application, host: str, port: int, context: ssl.SSLContext, drain_s: float = _SHUTDOWN_S
) -> web.AppRunner:
    """Serves the application over TLS until the runner's cleanup, which gives pending requests `drain_s` to
    finish.

    Raises OSError.
    """
    logging.getLogger("aiohttp.server").addFilter(_is_own_fault)
    runner = web.AppRunner(application, access_log=None, handle_signals=False, shutdown_timeout=drain_s)
    await runner.setup()
    try:
        for listener in await asyncio.to_thread(open_listeners, host, port, _BACKLOG):
            await web.SockSite(runner, listener, ssl_context=context, backlog=_BACKLOG).start()
    except OSError:
        await runner.cleanup()
        raise
    return runner


def _is_own_fault(record: logging.LogRecord) -> bool:
    """Filters out aiohttp's traceback for a malformed request, which quotes that request."""
    return not (record.exc_info and isinstance(record.exc_info[1], HttpProcessingError))
