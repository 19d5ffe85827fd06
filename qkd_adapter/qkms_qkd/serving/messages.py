"""Requests, responses and routes of the SAE APIs, for any HTTP server: a KME and a node have their own."""

import math
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

import msgspec

from qkms_qkd.serving.supply import Caller, Supply, UnavailableError


@dataclass(frozen=True, repr=False)
class Request:
    """`name`: the decoded value of the parameter in the route's path, if it has one."""

    method: str
    path: str
    name: str
    query: Sequence[tuple[str, str]]
    body: bytes


@dataclass(frozen=True, repr=False)
class Response:
    """`body` is JSON, or empty. `code`: the stable code for metrics and audit, which is not sent."""

    status: int
    body: bytes = b""
    code: str = "OK"
    headers: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True)
class Route:
    """One operation of an API. `path` may have the parameter `{name}`, which stands for one segment."""

    operation: str
    methods: tuple[str, ...]
    path: str
    answer: Callable[[Supply, Caller, Request], Awaitable[Response]]


def encoded(value: object) -> Response:
    """A successful response."""
    return Response(200, msgspec.json.encode(value))


def refusal(status: int, message: str, code: str = "", details: Sequence[Mapping[str, Any]] = ()) -> Response:
    """The error form of ETSI GS QKD 014 clause 6.5."""
    body = msgspec.json.encode({"message": message, "details": details})
    return Response(status, body, code or f"HTTP_{status}")


def unavailable(status: int, error: UnavailableError) -> Response:
    """The error form with the stable code in details, and Retry-After (whole seconds) when a time is known."""
    wait = {} if error.retry_after_s is None else {"Retry-After": str(max(1, math.ceil(error.retry_after_s)))}
    return Response(status, refusal(status, str(error), details=[{"code": error.code}]).body, error.code, wait)
