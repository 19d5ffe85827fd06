"""Serves calls that this node makes for callers of other protocols.

They take the same path as calls over gRPC, so the same policy, limits, audit, metrics and log apply to them.
"""

import uuid
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, cast

from google.protobuf.message import Message

from qkms.carrying import BY_PATH
from qkms_node.access.guard import Guard
from qkms_node.errors import QkmsError
from qkms_node.rpc.interceptor import CallInterceptor
from qkms_node.rpc.places import Places
from qkms_node.rpc.quick_calls import QuickCalls

SPIFFE = "spiffe://"

Metadata = tuple[tuple[str, str], ...]


@dataclass(frozen=True)
class _Context:
    """What a call asks of gRPC's context."""

    principal: str
    metadata: Metadata

    def invocation_metadata(self) -> Metadata:
        return self.metadata

    def auth_context(self) -> Mapping[str, list[bytes]]:
        name = "peer_uri" if self.principal.startswith(SPIFFE) else "x509_common_name"
        return {name: [self.principal.encode()]}


@dataclass(frozen=True)
class About:
    """What the audit records of a call without a message of its own: the resource, and the caller's request id."""

    name: str
    request_id: str = ""


class LocalCalls:
    """`servicers`: by service, such as "CryptoService". The caller of each method is already authenticated."""

    def __init__(
        self,
        guard: Guard,
        calls: CallInterceptor,
        places: Places,
        quick: QuickCalls | None,
        servicers: Mapping[str, object],
    ) -> None:
        self._guard = guard
        self._calls = calls
        self._places = places
        self._quick = quick
        self._servicers = servicers

    async def call(self, principal: str, method: str, request: Message, metadata: Metadata = ()) -> Any:
        """The response to one call, such as "CryptoService/Encrypt". Raises QkmsError."""
        [answer] = await self.calls(principal, method, [request], metadata)
        if isinstance(answer, QkmsError):
            raise answer
        return answer

    async def change(self, principal: str, method: str, request: Any) -> Any:
        """Like `call`, for a mutation, which gets a new request id. Raises QkmsError."""
        request.request_id = str(uuid.uuid4())
        return await self.call(principal, method, request)

    async def run(self, principal: str, method: str, about: About, work: Callable[[], Awaitable[Any]]) -> Any:
        """Runs `work` as if it were the method of a service. Raises QkmsError."""

        async def inner(request: object, context: object) -> Any:
            return await work()

        context = cast(Any, _Context(principal, ()))
        return await self._calls.serve(f"/qkms.v1.{method}", about, context, self._places.single(inner))

    def require(self, principal: str, action: str, key_id: str) -> None:
        """Requires that policy allows an action to somebody on whose behalf the caller acts. Raises QkmsError."""
        self._guard.require(principal, action, key_id)

    async def stranger(self, method: str) -> None:
        """Records a caller that could not be identified, like one whose certificate names nobody."""
        with suppress(QkmsError):
            await self._calls.serve(f"/qkms.v1.{method}", None, cast(Any, _Context("", ())), _nothing)

    async def calls(
        self, principal: str, method: str, requests: Sequence[Message], metadata: Metadata = ()
    ) -> list[Any]:
        """A response or a QkmsError for each request, in order."""
        path = f"/qkms.v1.{method}"
        answers: list[Any] = [None] * len(requests)
        if self._quick is not None and self._quick.serves(path):
            known = await self._quick.carried(principal, [(path, request) for request in requests], metadata)
            answers = [None if one is None else BY_PATH[path].response.FromString(one) for one in known]
        for place, answer in enumerate(answers):
            if answer is None:
                answers[place] = await self._ordinary(principal, method, requests[place], metadata)
        return answers

    async def _ordinary(self, principal: str, method: str, request: Message, metadata: Metadata) -> Any:
        service, _, name = method.partition("/")
        inner = self._places.single(getattr(self._servicers[service], name))
        context = cast(Any, _Context(principal, metadata))
        try:
            return await self._calls.serve(f"/qkms.v1.{method}", request, context, inner)
        except QkmsError as error:
            return error


async def _nothing(request: object, context: object) -> None:
    """Serves a caller that has no principal: never."""
