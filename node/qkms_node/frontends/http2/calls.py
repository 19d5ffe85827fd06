"""Passes the calls of all HTTP/2 connections to the pipeline. Responses of one turn share one write."""

import asyncio
import time
from functools import partial
from typing import Any

import grpc

from qkms.batchable import BY_PATH, SERVICE
from qkms.v1.crypto_pb2 import BatchRequest
from qkms_node.api.call import AnyCall, read_left_site
from qkms_node.api.catalog import Api
from qkms_node.api.operations import Operation
from qkms_node.api.turns import SMALL_BYTES, TURN_S
from qkms_node.frontends.http2.connection import Connection, Stream
from qkms_node.frontends.messages import decode_call

CALLS_PER_TURN = 128


class CryptoCalls:
    """See `connection.Calls`."""

    def __init__(self, api: Api) -> None:
        self._pipeline = api.pipeline
        self._screen = api.screen
        self.budget = api.pipeline.limiter.bytes
        self._methods: dict[str, tuple[Operation[Any, Any], Any]] = {
            path: (getattr(api.crypto, batched.method), batched.request) for path, batched in BY_PATH.items()
        }
        self._methods[f"/{SERVICE}/Batch"] = api.batches.Batch, BatchRequest
        self._begun: dict[str, int] = {}
        self._deferred: dict[str, dict[Connection, None]] = {}
        self._unsent: dict[Connection, None] = {}

    def unserved(self, path: str) -> str:
        """Refuses other services, and streams."""
        return "" if path in self._methods else f"{path} is not served here, but at rpc.listen"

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
        begun_s = time.perf_counter() if len(body) > SMALL_BYTES else None
        call = decode_call(connection.caller, *self._methods[head.path], body)
        call.traceparent = head.traceparent
        call.timeout_s = head.timeout_s
        if head.left_site:
            call.left_site = read_left_site(call.caller, head.left_site)
        self._pipeline.submit(call, partial(self._respond, connection, stream))
        stream.task = call.task
        if begun_s is not None:
            self._begun[call.caller.principal] += int((time.perf_counter() - begun_s) / TURN_S * CALLS_PER_TURN)

    def _respond(self, connection: Connection, stream: Stream, call: AnyCall) -> None:
        if call.error is None:
            connection.respond(stream, call.take_response().SerializeToString())
        elif self._screen.is_revoked(call.caller):
            # This sends the SDK to the main listener. Earlier releases look for a new certificate only there.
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
