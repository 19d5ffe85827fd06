"""Passes the calls of all HTTP/2 connections to the pipeline. Responses of one turn share one write.

A call must end here as it would at `rpc.listen`. Above all, a change that may have happened is never refused: if
its caller leaves or its deadline passes, it is cancelled, and audited as such.
"""

import asyncio
import time
from functools import partial
from typing import Any

import grpc
from google.protobuf.message_factory import GetMessageClass

from qkms.crypto_port import KEY_SERVICE, SERVICE_OF, SERVICES
from qkms_node.api.call import AnyCall, Call, read_left_site
from qkms_node.api.catalog import Api
from qkms_node.api.operations import Operation
from qkms_node.api.turns import SMALL_BYTES, TURN_S
from qkms_node.errors import QkmsError
from qkms_node.frontends.http2.connection import Connection
from qkms_node.frontends.http2.streams import Stream
from qkms_node.frontends.messages import decode_call

CALLS_PER_TURN = 128
KEY_CALL_WEIGHT = 10
"""A call of KeyService counts as this many calls, because a change costs about as much as ten encryptions."""


class CryptoCalls:
    """The calls at the crypto port. See `connection.Calls`."""

    def __init__(self, api: Api) -> None:
        self._pipeline = api.pipeline
        self._screen = api.screen
        self._urgent_calls = api.pipeline.limiter.urgent_calls
        self.budget = api.pipeline.limiter.bytes
        operations = api.list_rpcs()
        self._methods: dict[str, tuple[Operation[Any, Any], Any]] = {
            path: (operations[f"{service.name}/{method.name}"], GetMessageClass(method.input_type))
            for service in SERVICES
            for method in service.methods
            if (path := f"/{service.full_name}/{method.name}") in SERVICE_OF
        }
        self._begun: dict[str, int] = {}
        self._deferred: dict[str, dict[Connection, None]] = {}
        self._unsent: dict[Connection, None] = {}

    def unserved(self, path: str) -> str:
        """Refuses other services, and streams."""
        return "" if path in self._methods else f"{path} is not served here, but at rpc.listen"

    def take_bytes(self, connection: Connection, stream: Stream, size: int) -> None:
        """Lets a small urgent request exceed the budget, while it holds one of the slots for such calls."""
        principal = connection.caller.principal
        try:
            self.budget.take(principal, size)
        except QkmsError:
            operation = self._find_operation(stream)
            if operation is None or not operation.urgent or len(stream.body) > SMALL_BYTES:
                raise
            if stream.give_back is None:
                self._urgent_calls.take(principal)
                stream.give_back = partial(self._urgent_calls.add, principal, -1)
            self.budget.add(principal, size)

    def take_turn(self, connection: Connection) -> bool:
        """Allows each principal CALLS_PER_TURN calls in one turn of the event loop."""
        if not self._begun:
            asyncio.get_running_loop().call_soon(self._next_turn)
        principal = connection.caller.principal
        if (begun := self._begun.get(principal, 0)) >= CALLS_PER_TURN:
            self._deferred.setdefault(principal, {})[connection] = None
            return False
        self._begun[principal] = begun + 1
        return True

    def _next_turn(self) -> None:
        self._begun = {who: n - CALLS_PER_TURN for who, n in self._begun.items() if n > CALLS_PER_TURN}
        if self._begun:
            asyncio.get_running_loop().call_soon(self._next_turn)
        for principal, connections in list(self._deferred.items()):
            while connections and self._begun.get(principal, 0) < CALLS_PER_TURN:
                del connections[first := next(iter(connections))]
                first.resume_calls()
            if not connections:
                del self._deferred[principal]

    def begin(self, connection: Connection, stream: Stream, body: bytes) -> None:
        """Starts a call.

        A large request is timed, and counts as several calls against its principal's limit, even in later turns.
        """
        head = stream.head
        principal = connection.caller.principal
        begun_s = time.perf_counter() if len(body) > SMALL_BYTES else None
        is_key_call = SERVICE_OF[head.path] == KEY_SERVICE
        # The pipeline refuses a revoked caller anyway. This check gives it the audit record of `rpc.listen`.
        caller = self._screen.check(connection.caller) if is_key_call else connection.caller
        call = decode_call(caller, *self._methods[head.path], body)
        call.traceparent = head.traceparent
        if head.left_site:
            call.left_site = read_left_site(call.caller, head.left_site)
        if not is_key_call:
            call.timeout_s = head.timeout_s  # most of these calls never wait, and so need no timer
        else:
            stream.release()  # the pipeline takes an urgent slot of its own
            self._begun[principal] += KEY_CALL_WEIGHT - 1
            if head.timeout_s is not None:
                stream.timer = asyncio.get_running_loop().call_later(head.timeout_s, connection.expire, stream)
        self._pipeline.submit(call, partial(self._respond, connection, stream))
        stream.call = call
        if begun_s is not None:
            self._begun[principal] += int((time.perf_counter() - begun_s) / TURN_S * CALLS_PER_TURN)

    def refuse(self, connection: Connection, stream: Stream, error: QkmsError) -> None:
        """Audits the refusal of a request that has not begun, and then sends it."""
        operation = self._find_operation(stream)
        if operation is None:
            connection.fail(stream, error)
            return
        call = Call(connection.caller, operation, None)
        stream.call = call
        call.refuse(error)
        self._pipeline.submit(call, partial(self._respond, connection, stream))

    def abandon(self, stream: Stream) -> None:
        """Cancels a call and counts it. The pipeline counts those whose task it sees cancelled or expired."""
        call = stream.call
        if call is not None and call.task is not None:
            call.task.cancel()
        elif (call is None or call.error is None) and (operation := self._find_operation(stream)):
            self._pipeline.count_abandoned(operation)

    def _find_operation(self, stream: Stream) -> Operation[Any, Any] | None:
        return self._methods[stream.head.path][0] if stream.head.is_grpc else None

    def _respond(self, connection: Connection, stream: Stream, call: AnyCall) -> None:
        if call.error is None:
            connection.respond(stream, call.take_response().SerializeToString())
        elif SERVICE_OF[stream.head.path] != KEY_SERVICE and self._screen.is_revoked(call.caller):
            # This sends the SDK to the main listener. Earlier releases look for a new certificate only there.
            # For a change, it would turn a definite refusal into an unknown outcome.
            connection.refuse(stream, grpc.StatusCode.UNAVAILABLE, call.error.message)
        else:
            connection.fail(stream, call.error)
        if not self._unsent:
            asyncio.get_running_loop().call_soon(self._flush)
        self._unsent[connection] = None

    def _flush(self) -> None:
        unsent = self._unsent
        self._unsent = {}
        for connection in unsent:
            connection.flush()
