"""Serves ETSI GS QKD 014 or SKIP on the node's HTTP server. The simulated KME shares the protocols' code."""

import re
import time
from contextlib import suppress
from dataclasses import replace
from urllib.parse import parse_qsl, quote, unquote, urlsplit

import structlog

from qkms_node.access.identity import certificate_name
from qkms_node.api.caller import PSK, Caller
from qkms_node.api.handlers.sae import SaeHandlers
from qkms_node.api.pipeline import Pipeline
from qkms_node.errors import QkmsError, Unidentified
from qkms_node.frontends.http import HttpError, Request, Response
from qkms_node.frontends.sae.supply import PipelineSupply, as_unavailable
from qkms_node.telemetry.metrics import Metrics
from qkms_qkd.serving import messages
from qkms_qkd.serving.messages import Route
from qkms_qkd.serving.sae_api import ETSI014
from qkms_qkd.serving.skip_api import SKIP
from qkms_qkd.serving.supply import Caller as Sae

log = structlog.get_logger(__name__)

APIS = {"etsi014": ETSI014, "skip": SKIP}


class SaeFrontend:
    """See http.Frontend. `protocol`: a key of APIS."""

    max_body = 64 << 10

    def __init__(self, protocol: str, pipeline: Pipeline, handlers: SaeHandlers, metrics: Metrics) -> None:
        self._protocol = protocol
        self._api = APIS[protocol]
        self._pipeline = pipeline
        self._handlers = handlers
        self._metrics = metrics
        self._routes = [(re.compile(route.path.format(name="([^/]+)")), route) for route in self._api.routes]

    async def authenticate(self, request: Request) -> Caller:
        """The client certificate or pre-shared key is the only credential."""
        return request.caller

    async def serve(self, caller: Caller, request: Request) -> Response:
        """Answers a request. One that the protocol refuses by itself is audited too."""
        begun = time.perf_counter()
        (route, name) = self._find_route(request)
        supply = PipelineSupply(self._pipeline, self._handlers, caller, request.headers.get("traceparent", ""))
        with structlog.contextvars.bound_contextvars(trace_id=""):  # the supply sets it
            if route is None or request.method not in route.methods:
                answer = (
                    messages.refusal(405, "Method Not Allowed") if route else messages.refusal(404, "Not Found")
                )
                route = None
            elif not self._handlers.accepts(caller, (sae := self._identify(caller, request)).sae):
                answer = self._api.refuse_unknown_sae(caller.principal, request.path[:200], _explain(sae.sae))
            else:
                query = parse_qsl(urlsplit(request.target).query, keep_blank_values=True)
                asked = messages.Request(request.method, request.path[:200], name, query, request.body)
                answer = await self._api.handle(route, supply, sae, asked)
                answer = replace(answer, headers={**answer.headers, **supply.headers})
            if not supply.called:
                await self._pipeline.refuse(caller, self._name(route), QkmsError(answer.code, "refused"))
            return self._finish(caller, route, answer, begun)

    async def refuse(self, caller: Caller, request: Request, error: QkmsError) -> Response:
        """Answers with the statuses of the standard: 400 for a wrong request, otherwise 503."""
        begun = time.perf_counter()
        (route, _) = self._find_route(request)
        if isinstance(error, HttpError) and error.status != 500:
            answer = messages.refusal(400, error.message)
            error = QkmsError(answer.code, error.message)
        else:
            answer = messages.unavailable(503, as_unavailable(error))
        await self._pipeline.refuse(caller, self._name(route), error)
        return self._finish(caller, route, answer, begun)

    def _find_route(self, request: Request) -> tuple[Route | None, str]:
        """The route and its parameter, from the undecoded path: an SAE id may contain an encoded slash."""
        path = urlsplit(request.target).path
        for pattern, route in self._routes:
            if found := pattern.fullmatch(path):
                return route, unquote("".join(found.groups()))
        return None, ""

    def _identify(self, caller: Caller, request: Request) -> Sae:
        sae = caller.credential.removeprefix(PSK) if caller.credential.startswith(PSK) else ""
        if request.chain is not None and time.time() < caller.expires_s:
            with suppress(Unidentified):
                sae = certificate_name(request.chain, self._handlers.identity)
        return Sae(sae, caller.principal)

    def _name(self, route: Route | None) -> str:
        return f"northbound/{self._protocol}.{route.operation if route else 'none'}"

    def _finish(self, caller: Caller, route: Route | None, answer: messages.Response, begun: float) -> Response:
        seconds = time.perf_counter() - begun
        code = answer.code
        self._metrics.northbound_ended(self._protocol, route.operation if route else "none", code, seconds)
        principal = caller.principal or "unnamed"
        log.info(
            "northbound.call",
            method=self._name(route),
            principal=principal,
            code=code,
            ms=round(seconds * 1000, 2),
        )
        return Response(answer.status, answer.body, answer.headers)


def _explain(sae: str) -> str:
    """Why a caller is no SAE of this cluster, in characters that a header may have."""
    if not sae:
        return "the certificate has expired, or has no SAE id in the field that northbound.sae_identity names"
    return f"the SAE id {quote(sae, safe=':@/')} is invalid, reserved, or does not match northbound.saes"
