"""The SAE APIs apart from any HTTP server, because a KME and a node each have their own: requests, responses,
routes, and the mapping from a supply's errors to responses."""

import math
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

import msgspec
import structlog

from qkms_qkd.serving.supply import Caller, RefusedError, Supply, UnauthorizedError, UnavailableError

log = structlog.get_logger(__name__)

_MAX_QUOTED_CHARACTERS = 64


@dataclass(frozen=True, repr=False)
class Request:
    """An HTTP request. `name` is the decoded value of the parameter in the route's path, if it has one."""

    method: str
    path: str
    name: str
    query: Sequence[tuple[str, str]]
    body: bytes


@dataclass(frozen=True, repr=False)
class Response:
    """An HTTP response whose body is JSON or empty. `code` is for metrics and audit, and is not sent."""

    status: int
    body: bytes = b""
    code: str = "OK"
    headers: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True)
class Route:
    """One operation of an API.

    Attributes:
        path: It may have the parameter `{name}`, which stands for one segment.
        query: The parameters of a GET request; others are refused. With None, any parameter is accepted.
        body: The fields of a POST request.
        notes: Remarks on parameters and fields, for the generated reference.
    """

    operation: str
    methods: tuple[str, ...]
    path: str
    handler: Callable[[Supply, Caller, Request], Awaitable[Response]]
    query: tuple[str, ...] | None = ()
    body: type[msgspec.Struct] | None = None
    notes: Mapping[str, str] = field(default_factory=dict)


def encode_response(value: object) -> Response:
    """A successful response."""
    return Response(200, msgspec.json.encode(value))


def refusal(status: int, message: str, code: str = "", details: Sequence[Mapping[str, Any]] = ()) -> Response:
    """The error format of ETSI GS QKD 014 clause 6.5."""
    body = msgspec.json.encode({"message": message, "details": details})
    return Response(status, body, code or f"HTTP_{status}")


def unavailable(status: int, error: UnavailableError) -> Response:
    """The error form with the stable code in details, and Retry-After (whole seconds) when a time is known."""
    wait = {} if error.retry_after_s is None else {"Retry-After": str(max(1, math.ceil(error.retry_after_s)))}
    return Response(status, refusal(status, str(error), details=[{"code": error.code}]).body, error.code, wait)


@dataclass(frozen=True)
class Api:
    """The routes of one protocol, and its responses to errors.

    Attributes:
        name: The prefix of its log events.
        not_named: The response to a caller that is not a party to the key that it asks for.
        unavailable: The HTTP status when the supply has no key.
    """

    name: str
    routes: tuple[Route, ...]
    not_named: Response
    unavailable: int

    def refuse_unknown_sae(self, principal: str | None, path: str, reason: str) -> Response:
        """The response to a caller that is no SAE of the supply. ETSI GS QKD 014 gives a 401 no body."""
        log.warning(f"{self.name}.stranger", caller=principal, path=path, reason=reason)
        return Response(401, headers={"Qkms-Reason": reason}, code=UnauthorizedError.code)

    async def handle(self, route: Route, supply: Supply, caller: Caller, request: Request) -> Response:
        """The response to an SAE, with its code for each error."""
        try:
            _check_query(route, request)
            return await route.handler(supply, caller, request)
        except RefusedError as error:
            log.info(f"{self.name}.refused", caller=caller.sae, path=request.path, reason=str(error))
            return refusal(400, str(error), error.code)
        except UnauthorizedError:
            log.warning(f"{self.name}.not_named", caller=caller.sae, path=request.path)
            return self.not_named
        except UnavailableError as error:
            log.warning(f"{self.name}.unavailable", caller=caller.sae, path=request.path, reason=str(error))
            return unavailable(self.unavailable, error)


def _check_query(route: Route, request: Request) -> None:
    """Raises RefusedError unless the query has only the route's parameters, each at most once."""
    if route.query is None:
        return
    defined = route.query if request.method == "GET" else ()
    seen = set()
    for name, _ in request.query:
        if name not in defined:
            hint = "; use POST" if route.body and request.method == "GET" else ""
            raise RefusedError(f"query parameter {name[:_MAX_QUOTED_CHARACTERS]} is not defined here{hint}")
        if name in seen:
            raise RefusedError(f"query parameter {name} is given twice")
        seen.add(name)
