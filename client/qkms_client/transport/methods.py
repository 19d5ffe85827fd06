"""Finds the gRPC method of a request in the protocol's descriptors, with its retry and consistency rules. Pure.

A method is a mutation if its request has a `request_id`, and is retried only with that id. JoinSession is one only
with that field set. A read that names no consistency gets the default of its method (`Freshness`).
"""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from enum import Enum
from functools import cache
from typing import Any, cast

from google.protobuf.message import Message

from qkms.v1 import audit_pb2, certificate_pb2, cluster_pb2, crypto_pb2, key_pb2, policy_pb2, qkd_pb2, session_pb2
from qkms.v1.rpc_table import RPCS
from qkms_client.consistency import Consistency, at_least

_FILES = (audit_pb2, certificate_pb2, cluster_pb2, crypto_pb2, key_pb2, policy_pb2, qkd_pb2, session_pb2)


class Freshness(Enum):
    """The default consistency of a read."""

    SEEN = "seen"
    """AT_LEAST the highest revision this client has seen."""
    CHECKED = "checked"
    """The method's default; a response older than what this client has seen is refused.

    AT_LEAST would replace the bound on staleness, which keeps a cut-off node from using a revoked version.
    """
    OWN = "own"
    """The node's own view, however old."""


@dataclass(frozen=True)
class Method[Request: Message, Response: Message]:
    """One gRPC method.

    Attributes:
        path: Its name on the wire.
        mutation: Whether its request has a `request_id`.
        secret: Whether its request or response may carry a secret.
        writes: Whether a call may change something, even if it is not a `mutation`.
    """

    path: str
    request: type[Request]
    response: type[Response]
    mutation: bool
    fresh: Freshness
    secret: bool = False
    writes: bool = False

    @property
    def name(self) -> str:
        """The method without its service."""
        return self.path.rpartition("/")[2]


def method_of[Request: Message, Response: Message](
    request: Request, response: type[Response]
) -> Method[Request, Response]:
    """Returns the method for `request`; `response`: the type of its response."""
    kind: Any = type(request)
    method: Method[Request, Response] = _describe(kind, cast(Any, response))
    if kind is session_pb2.JoinSessionRequest and not getattr(request, "request_id", ""):
        return replace(method, mutation=False, writes=False, fresh=Freshness.SEEN)
    if kind is session_pb2.JoinSessionRequest:
        return replace(method, writes=True)
    if isinstance(request, cluster_pb2.UnsealRequest):
        return replace(method, secret=bool(request.secret))
    if isinstance(request, cluster_pb2.BackupRequest):
        return replace(method, secret=request.HasField("passphrase"))
    return method


@cache
def _describe(request: Any, response: Any) -> Method[Any, Any]:
    """Returns the method as far as the types of its messages determine it."""
    path = _paths()[request.DESCRIPTOR.full_name]
    fields = request.DESCRIPTOR.fields_by_name
    facts = RPCS[path.rpartition(".")[2]]
    mutation = "request_id" in fields
    if mutation or "consistency" not in fields or path.endswith("/ListMembers"):
        fresh = Freshness.OWN
    else:
        fresh = Freshness.CHECKED if "CryptoService" in path else Freshness.SEEN
    return Method(path, request, response, mutation, fresh, facts.secret, facts.writes)


@cache
def _paths() -> Mapping[str, str]:
    """The method of each request type."""
    services: list[Any] = [each for file in _FILES for each in file.DESCRIPTOR.services_by_name.values()]
    return {
        method.input_type.full_name: f"/{service.full_name}/{method.name}"
        for service in services
        for method in service.methods
    }


class RevisionToken:
    """The highest ledger revision in any response; never decreases.

    Reads without an explicit consistency send it, so that they see the client's own writes and are monotonic,
    whichever node responds.
    """

    def __init__(self, revision: int = 0) -> None:
        self._revision = revision
        self.history = 0
        """The newest history in any response: its first revision."""
        self.has_seen_restore = False
        """Whether the client has seen a history begin, so that nodes of the earlier one may still run."""

    @property
    def revision(self) -> int:
        """The highest revision seen, 0 before the first response."""
        return self._revision

    def saw(self, revision: int) -> None:
        """Records a response's revision."""
        self._revision = max(self._revision, revision)

    def consistency(self, asked: Consistency | None, fresh: Freshness) -> Consistency | None:
        """The consistency to send: the requested one, else the default; None: the method's own."""
        if asked is not None:
            return asked
        if fresh is Freshness.SEEN and self._revision:
            return at_least(self._revision)
        return None

    def too_old(self, revision: int, asked: Consistency | None, fresh: Freshness) -> bool:
        """Whether a response from `revision` goes back in time without the caller having allowed that."""
        return asked is None and fresh is Freshness.CHECKED and revision < self._revision
