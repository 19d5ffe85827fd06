"""Handles the calls of all HTTP/2 connections: at once from plans, or by the same path as the gRPC listener.

All calls that arrive in one turn of the event loop share one hand-over to the audit log, and one write for each
connection. No answer leaves before its record is on disk.
"""

import asyncio
import ssl
import time
from collections.abc import Awaitable, Callable, Container, Mapping
from dataclasses import dataclass

import grpc

from qkms_node.access.call_log import CallLog
from qkms_node.api.errors import rich_status, status_code
from qkms_node.errors import QkmsError
from qkms_node.frontends.http2.connection import Connection, Stream
from qkms_node.rpc.quick_answers import QuickAnswer, QuickAnswers
from qkms_node.telemetry.call_lines import Finished
from qkms_node.telemetry.finished_calls import FinishedCalls

Ordinary = Callable[[str, bytes, "Context"], Awaitable[bytes]]
"""Serves a call by the ordinary path, given its path, message and context. Raises QkmsError."""


@dataclass(frozen=True)
class Peer:
    """Who is at the other end. `principal`: empty if the certificate names nobody. `expires`: Unix time."""

    principal: str
    expires: float
    auth_context: Mapping[str, list[bytes]]


@dataclass(frozen=True)
class Context:
    """What the ordinary path asks of gRPC's context."""

    peer: Peer
    metadata: tuple[tuple[str, str], ...]

    def invocation_metadata(self) -> tuple[tuple[str, str], ...]:
        """The headers of the request."""
        return self.metadata

    def auth_context(self) -> Mapping[str, list[bytes]]:
        """The peer's certificate and names."""
        return self.peer.auth_context


@dataclass(repr=False, eq=False, slots=True)
class _Held:
    """An answer that waits for the audit log."""

    connection: Connection
    stream: Stream
    principal: str
    answer: QuickAnswer
    begun: float


class CryptoCalls:
    """See `connection.Calls`. `paths` are those of all methods."""

    def __init__(
        self,
        quick: QuickAnswers | None,
        ordinary: Ordinary,
        log: CallLog,
        finished: FinishedCalls,
        paths: Container[str],
    ) -> None:
        self._quick = quick
        self._ordinary = ordinary
        self._log = log
        self._finished = finished
        self._paths = paths
        self._turn: list[_Held] = []
        self.peers: dict[Connection, Peer] = {}

    def opened(self, connection: Connection) -> None:
        """Identifies the peer."""
        caller, chain = map(connection.transport.get_extra_info, ("caller", "chain"))
        kind = "peer_uri" if caller.principal.startswith("spiffe://") else "x509_common_name"
        pem = ssl.DER_cert_to_PEM_cert(chain.certificates[0])
        context = {kind: [caller.principal.encode()], "x509_pem_cert": [pem.encode()]}
        self.peers[connection] = Peer(caller.principal, caller.expires_s, context)

    def closed(self, connection: Connection) -> None:
        """Forgets the peer."""
        self.peers.pop(connection, None)

    def unserved(self, path: str) -> str:
        """Refuses other services, and streams."""
        return "" if path in self._paths else f"{path} is not served here, but at rpc.listen"

    def begin(self, connection: Connection, stream: Stream, body: bytes) -> None:
        """Answers a call."""
        peer = self.peers[connection]
        begun = time.perf_counter()
        answer = None
        if self._quick is not None and peer.principal and peer.expires > time.time() and not self._log.failure:
            if not self._turn:
                self._quick.begin()
            answer = self._quick.answer_bytes(peer.principal, stream.head.path, body)
        if answer is None:
            stream.task = asyncio.ensure_future(self._serve(connection, stream, body, peer))
            return
        if not self._turn:
            asyncio.get_running_loop().call_soon(self._hand_over)
        self._turn.append(_Held(connection, stream, peer.principal, answer, begun))

    def _hand_over(self) -> None:
        turn, self._turn = self._turn, []
        durable = self._log.record_all([held.answer.record for held in turn])
        if durable is None:
            self._send(turn, None)
        else:
            durable.add_done_callback(lambda written: self._send(turn, written.exception()))

    def _send(self, turn: list[_Held], failure: BaseException | None) -> None:
        out: dict[Connection, list[bytes]] = {}
        for held in turn:
            frames = out.setdefault(held.connection, [])
            if isinstance(failure, QkmsError):
                frames.append(_refused(held.connection, held.stream, failure))
            else:
                frames.append(held.connection.respond(held.stream, held.answer.response))
        for connection, frames in out.items():
            connection.write(b"".join(frames))
        if failure is None:
            self._tell(turn)

    def _tell(self, turn: list[_Held]) -> None:
        now = time.perf_counter()
        self._finished.tell(
            [
                Finished(head.path.removeprefix("/qkms.v1."), held.principal, now - held.begun, head.trace_id)
                for held in turn
                for head in (held.stream.head,)
            ]
        )

    async def _serve(self, connection: Connection, stream: Stream, body: bytes, peer: Peer) -> None:
        head = stream.head
        try:
            async with asyncio.timeout(head.timeout_s):
                response = await self._ordinary(head.path, body, Context(peer, head.metadata))
        except TimeoutError:
            frames = connection.refuse(stream, grpc.StatusCode.DEADLINE_EXCEEDED, "Deadline Exceeded")
        except QkmsError as error:
            frames = _refused(connection, stream, error)
        else:
            frames = connection.respond(stream, response)
        connection.write(frames)


def _refused(connection: Connection, stream: Stream, error: QkmsError) -> bytes:
    return connection.refuse(stream, status_code(error), error.message, rich_status(error))
