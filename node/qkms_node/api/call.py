"""One call on its way through the pipeline, and its audit record."""

import asyncio
import re
import uuid
from collections.abc import Callable, Sequence
from operator import attrgetter
from typing import Any, Generic

from qkms_node.api.caller import ANONYMOUS, Caller
from qkms_node.api.limiter import Budget
from qkms_node.api.operations import Operation, Request, Response
from qkms_node.audit.trail import Trail
from qkms_node.errors import QkmsError, detach
from qkms_node.ledger.sites.topology import SITE_NAME

CALL_BYTES = 2_048
"""The memory of a call besides its request and response."""

_RESOURCE_FIELDS = {
    "name": "",
    "parent": "",
    "key": "",
    "key_id": "keys/",
    "session_id": "sessions/",
    "policy_id": "policies/",
    "role_id": "roles/",
    "tenant_id": "tenants/",
    "issuer_id": "issuers/",
    "grant_id": "grants/",
    "node_id": "nodes/",
}
# A caller may send a token in place of its name.
_NAME = re.compile(r"(?!tokens/(?![0-9a-f]{32}$))[A-Za-z]{1,32}/[A-Za-z0-9._:/-]{1,280}")
_ID = re.compile(r"[A-Za-z0-9._-]{1,80}")
_RESOURCE_ID = re.compile(r"[A-Za-z0-9._:-]{1,255}")


class Call(Trail, Generic[Request, Response]):
    """A request, and then its `response` or `error`. `size`: the bytes of the request as it was received.

    A finished call gives up its request and response, because timers and tasks that it has started may keep it in
    their context.
    """

    response: Response
    error: QkmsError | None = None
    """It has no traceback, which would hold this call. To keep it so, raise only its `copy`."""
    traceparent = ""
    left_site = ""
    """The caller's site, if the caller says that this call carries a secret out of it."""
    timeout_s: float | None = None
    """Time after which a call that waits fails with DEADLINE_EXCEEDED."""
    is_item = False
    """Whether the call belongs to a batch or stream, which holds the concurrency slot."""

    # Set by the pipeline.
    done: Callable[["Call[Any, Any]"], None]
    begun_s = 0.0
    trace_id = ""
    task: asyncio.Task[None] | None = None
    slot: Budget | None = None
    held_bytes = 0
    is_work = False
    position = 0
    """In its batch."""
    followers: Sequence[Request] = ()
    """The requests of the later items of its run (`api.runs`). They are audited, counted and delivered with it."""

    def __init__(
        self, caller: Caller, operation: Operation[Request, Response], request: Request, size: int = 0
    ) -> None:
        self.decisions = []
        self.caller = caller
        self.platform = caller.platform
        self.operation = operation
        self.request = request
        self.size = size
        cost = operation.cost(request) if operation.cost is not None and request is not None else 0
        self.bytes = CALL_BYTES + 2 * (size + cost)
        """The memory that the call may take: its data, and that again in the encoded response."""

    def refuse(self, error: QkmsError) -> None:
        """Makes the pipeline audit and refuse this call instead of running it, as for an undecodable request."""
        self.error = detach(error)

    def take_response(self) -> Response:
        """Hands over the response of a call without an error, once."""
        response = self.response
        del self.response
        return response

    def repeat(
        self, position: int, request: Request, response: Response, followers: Sequence[Request]
    ) -> "Call[Request, Response]":
        """A finished call for like items, with the trail of this one."""
        call = object.__new__(type(self))
        vars(call).update(vars(self))
        call.position = position
        call.request = request
        call.response = response
        call.followers = followers
        return call

    def cancel(self) -> None:
        """Ends the call if it waits; it may have had an effect. `done` is then not called."""
        if self.task is not None:
            self.task.cancel()

    def read_request_id(self) -> str:
        """The caller's id of this call; empty if there is none or it is malformed."""
        given: str = self.request_id
        if not given and (field := _DESCRIBED[type(self.request)][1]):
            given = getattr(self.request, field)
        return _screen_id(given)

    def build_record(self, time_ms: int, code: str) -> dict[str, Any]:
        """The audit record. Of the request it has only names and ids, and only if they are well-formed."""
        caller = self.caller
        record: dict[str, Any] = {
            "time_ms": time_ms,
            "principal": self.principal or caller.principal,
            "method": self.operation.name,
            "resource": self.resource or resource_of(self.request),
            "request_id": self.read_request_id(),
            "code": code,
            "decisions": tuple(self.decisions),
            "listener": caller.listener,
        }
        if caller.address:
            record["address"] = caller.address
        if caller.tls_group:
            record["tls_group"] = caller.tls_group
        if caller.credential:
            record["credential"] = caller.credential
        if self.subject:
            record["subject"] = self.subject
        if self.metadata:
            record["metadata"] = self.metadata
        if self.left_site:
            record["metadata"] = {**(self.metadata or {}), "left_site": self.left_site}
        if self.context_keys:
            record["context_keys"] = sorted(self.context_keys)
        for name, count in self.uses:
            if count:
                record[name] = count
        return record

    def build_records(self, time_ms: int, code: str, revision: int) -> list[dict[str, Any]]:
        """The audit records of the call and its followers. They differ only in the ids that the caller gave."""
        first = self.build_record(time_ms, code)
        if code == "VERSION_DISABLED":  # `keys retire` must see that it followed the disabling, whatever the clock
            first["revision"] = revision
        if not (self.followers and (field := _DESCRIBED[type(self.request)][1])):
            return [first] * (1 + len(self.followers))
        own = first["request_id"]
        ids = map(attrgetter(field), self.followers)
        return [first] + [first if each == own else first | {"request_id": _screen_id(each)} for each in ids]


def _screen_id(given: str) -> str:
    return given if given and _ID.fullmatch(given) else ""


def read_left_site(caller: Caller, text: str) -> str:
    """The value for `Call.left_site`; empty unless an authenticated caller has sent the name of a site."""
    return text if caller.principal not in ("", ANONYMOUS) and SITE_NAME.fullmatch(text) else ""


def new_id() -> str:
    """A request id, for protocols whose mutations have none."""
    return str(uuid.uuid4())


def resource_of(request: object) -> str:
    """The name of the resource in a request; empty if there is none or it is malformed."""
    for field, collection in _DESCRIBED[type(request)][0]:
        value = getattr(request, field)
        if isinstance(value, str) and (_RESOURCE_ID if collection else _NAME).fullmatch(value):
            return collection + value
    return ""


class _Descriptions(dict[type, tuple[list[tuple[str, str]], str]]):
    """Which of the resource fields a type of request has, and the field with its id, if any."""

    def __missing__(self, kind: Any) -> tuple[list[tuple[str, str]], str]:
        if hasattr(kind, "DESCRIPTOR"):
            fields = kind.DESCRIPTOR.fields_by_name
        else:
            fields = getattr(kind, "__dataclass_fields__", ()) or getattr(kind, "__struct_fields__", ())
        id_field = next((name for name in ("request_id", "correlation_id") if name in fields), "")
        self[kind] = [pair for pair in _RESOURCE_FIELDS.items() if pair[0] in fields], id_field
        return self[kind]


_DESCRIBED = _Descriptions()
