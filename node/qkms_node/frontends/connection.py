"""One accepted connection: the asyncio transport that does TLS on a socket and hands plaintext to a protocol.

Every request passes through `_read` and `write`, so they do nothing that can wait for the listener's sweep.
"""

import asyncio
import socket
import sys
import time
from contextlib import suppress
from math import inf
from typing import Any, Protocol

import structlog

from qkms.faults import fault
from qkms.tls import Chain, Context, Session, TlsError
from qkms_node.api.caller import Caller, add_address
from qkms_node.api.turns import Account, Turns

log = structlog.get_logger(__name__)

HANDSHAKE_S = 10.0
WRITE_S = 30.0
"""How long a peer may read nothing of what waits for it."""
LINGER_S = 2.0
"""How long input is discarded after the last byte is sent. Closing with unread input resets the
connection, which can take a response or a TLS alert away from the peer."""
UNAUTHENTICATED_READ_BYTES = 4 << 10
READ_BYTES = 64 << 10


class ListenerProtocol(asyncio.Protocol):
    """The protocol of a listener. `connection_lost` gets ConnectionAbortedError if this node cut it."""

    turns: Turns | None = None
    """Reading from the socket, with `data_received`, takes the principal's turn here."""

    def drain(self) -> None:
        """Accepts no further requests, and closes the transport once those in progress are answered."""
        raise NotImplementedError


class ConnectionOwner(Protocol):
    """What a connection needs from its listener."""

    def schedule_handshake(self, connection: Connection) -> None:
        """Calls `connection.continue_handshake`, if there is time for it in this turn of the event loop."""

    def established(self, connection: Connection) -> None:
        """Identifies the peer after the handshake, and calls `connection.serve` or closes it."""

    def handshake_failed(self, connection: Connection, reason: str) -> None:
        """Reports a failed handshake."""

    def authenticate(self, connection: Connection, principal: str) -> bool:
        """See `Connection.authenticate`."""

    def dropped(self, reason: str) -> None:
        """Counts a connection that this node has ended."""

    def closed(self, connection: Connection) -> None:
        """Called once the socket is closed."""


class Connection(asyncio.Transport):
    """The transport of one accepted socket.

    `get_extra_info` offers `caller`, `chain` (the client's certificates, or None) and `peername`. While output
    waits for the peer, the connection reads nothing, and keeps the protocol's writing paused.
    """

    def __init__(self, owner: ConnectionOwner, sock: socket.socket, peername: Any) -> None:
        self._details: dict[str, Any] = {"peername": peername, "chain": None}
        super().__init__(self._details)
        self._owner = owner
        self._loop = asyncio.get_running_loop()
        self._socket = sock
        self._fd = sock.fileno()
        sock.setblocking(False)
        with suppress(OSError):  # the peer may be gone already
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._protocol: ListenerProtocol | None = None
        self._on_readable = self._handshake_readable
        self._read_bytes = UNAUTHENTICATED_READ_BYTES
        self._account: Account = "", "input"
        self._awaited_turn: asyncio.Task[None] | None = None
        self._was_skipped = False
        self._was_readable = False
        self._unsent = bytearray()
        self._authenticated = self._reading = self._paused = self._ended = False
        self._draining = self._closing = self._closed = False
        self.session: Session | None = None
        self.deadline = time.monotonic() + HANDSHAKE_S
        """Monotonic time at which the handshake, a blocked write or the lingering has taken too long."""
        self.active = True
        """Set by every read of plaintext; the sweep clears it."""

    # Called by the listener.

    @property
    def serving(self) -> bool:
        """Whether a protocol has this connection, or its last output has not been sent yet."""
        return self._protocol is not None

    def await_handshake(self) -> None:
        """Starts reading, for a listener with TLS."""
        self._update_reader()

    def continue_handshake(self, context: Context) -> None:
        """Reads and answers a part of the handshake. `context` is used if this is the first part."""
        data = self._receive()
        if not data:
            if data is not None:
                self._fail_handshake("the peer closed the connection")
                self.abort()
            return
        session = self.session = self.session or Session(context)
        try:
            plaintext = session.receive(data)
        except TlsError as error:
            self._fail_handshake(error.reason)
            self.close()
            return
        self._send(session.drain())
        if session.established and not self._closed:
            # No session ticket carries our ACK. Without TCP_NODELAY, a client would hold its request for 40 ms.
            if sys.platform == "linux":
                with suppress(OSError):
                    self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 1)
            self._owner.established(self)
            self._deliver(plaintext, session.peer_closed)

    def serve(self, protocol: ListenerProtocol, caller: Caller, chain: Chain | None) -> None:
        """Hands the connection to its protocol."""
        self._details.update(caller=add_address(caller, self._details["peername"][0]), chain=chain)
        self._protocol = protocol
        self._on_readable = self._read
        if not self._unsent:
            self.deadline = inf
        self._update_reader()
        protocol.connection_made(self)

    def drain(self, reason: str = "") -> None:
        """Closes the connection once the requests in progress are answered. `reason`: for the metrics."""
        if self._draining or self._closing:
            return
        self._draining = True
        if reason:
            self._owner.dropped(reason)
        if self._protocol is None:
            self.close()
        else:
            self._protocol.drain()

    def drop(self, reason: str) -> None:
        """Cuts the connection. `reason`: for the metrics."""
        if self.serving or not self._closing:
            self._owner.dropped(reason)
        self.abort()

    def close_if_reset(self) -> None:
        """Closes the connection if the peer has reset it, and no read has noticed that.

        After a reset, uvloop reports the socket as readable only once more. That read may have returned earlier
        data, or have been put off to a later turn.
        """
        if self._was_readable and not self._closed:
            self._was_readable = False
            if self._socket.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
                self._close_socket(ConnectionResetError())

    def time_out(self) -> None:
        """Cuts the connection at its deadline."""
        if not self.serving and not self._closing:
            self._fail_handshake(f"not finished after {HANDSHAKE_S:g} s")
        self.drop("timeout")

    # Called by the protocol.

    def authenticate(self, principal: str) -> bool:
        """Counts the connection for `principal`, which protects it from being dropped to make room for new ones.

        Returns False if the principal already has too many connections.
        """
        if not self._authenticated and self._owner.authenticate(self, principal):
            self._authenticated = True
            self._read_bytes = READ_BYTES
            self._account = principal, "input"
        return self._authenticated

    def write(self, data: bytes | bytearray | memoryview) -> None:
        """Sends `data`; what the socket does not take is buffered."""
        if self._closing:
            return
        try:
            self._send(data if self.session is None else self.session.send(bytes(data)))
        except TlsError as error:
            self._close_socket(error)

    def get_write_buffer_size(self) -> int:
        """Bytes that wait for the peer."""
        return len(self._unsent)

    def pause_reading(self) -> None:
        """Reads nothing until `resume_reading`."""
        self._paused = True
        self._update_reader()

    def resume_reading(self) -> None:
        """Undoes `pause_reading`."""
        if self._paused:
            self._paused = False
            self._update_reader()

    def is_reading(self) -> bool:
        """Whether the protocol gets what arrives."""
        return self._reading and not self._closing

    def is_closing(self) -> bool:
        """Whether `close` or `abort` was called, or the connection is lost."""
        return self._closing

    def close(self) -> None:
        """Sends what is buffered, ends TLS, and lingers."""
        if self._closing:
            return
        self._closing = True
        if self.session is not None:
            self._send(self.session.close())
        if not self._unsent:
            self._linger()

    def abort(self) -> None:
        """Closes the socket now."""
        self._close_socket(ConnectionAbortedError())

    # Reading.

    def _handshake_readable(self) -> None:
        self._was_readable = True
        self._owner.schedule_handshake(self)

    def _fail_handshake(self, reason: str) -> None:
        if self.session is not None:  # otherwise the peer has sent nothing, like the probe of a load balancer
            self._owner.handshake_failed(self, reason)

    def _read(self) -> None:
        self._was_readable = True
        turns = self._protocol.turns if self._protocol is not None else None
        if turns is None:
            self._read_now()
        elif turns.is_free(self._account):
            begun_s = time.perf_counter()
            self._was_skipped = False
            self._read_now()
            turns.charge(self._account, begun_s)
        elif not self._was_skipped:
            # The loop reports the socket again in its next turn, which costs less than a place in the queue.
            self._was_skipped = True
        else:
            self._awaited_turn = self._loop.create_task(self._read_later(turns))
            self._update_reader()

    async def _read_later(self, turns: Turns) -> None:
        await turns.wait(self._account)
        begun_s = time.perf_counter()
        self._awaited_turn = None
        self._was_skipped = False
        self._update_reader()
        if self.is_reading():
            self._read_now()
            turns.charge(self._account, begun_s)

    def _read_now(self) -> None:
        data = self._receive()
        session = self.session
        if data is None:
            return
        if session is None or not data:
            self._deliver(data, not data)
            return
        try:
            plaintext = session.receive(data)
        except TlsError as error:
            self._close_socket(error)
            return
        if not plaintext:
            self._send(session.drain())  # answers to TLS messages must not pile up in the session
        self._deliver(plaintext, session.peer_closed)

    def _receive(self) -> bytes | None:
        """The next bytes from the socket: empty at the end, None if there are none or the connection is lost."""
        try:
            return self._socket.recv(self._read_bytes)
        except BlockingIOError:
            return None
        except OSError as error:
            self._close_socket(error)
            return None

    def _deliver(self, data: bytes, ended: bool) -> None:
        protocol = self._protocol
        if protocol is None or self._closing:
            return
        try:
            if data:
                self.active = True
                protocol.data_received(data)
            if ended:
                self._ended = True
                self._update_reader()
                if not protocol.eof_received():
                    self.close()
        except Exception as error:
            log.error("listener.protocol_failed", protocol=type(protocol).__name__, **fault(error))
            self.abort()

    def _discard(self) -> None:
        if self._receive() == b"":
            self._close_socket(None)

    def _update_reader(self) -> None:
        if self._reading:  # after a reset, uvloop raises an error if the reader is replaced without this
            self._loop.remove_reader(self._fd)
            self._reading = False
        is_held = self._paused or self._ended or self._awaited_turn is not None
        if not self._closed and not self._unsent and (self._closing or not is_held):
            self._loop.add_reader(self._fd, self._on_readable)
            self._reading = True

    # Writing and closing.

    def _send(self, data: bytes | bytearray | memoryview) -> None:
        if self._unsent:
            self._unsent += data
        elif data and (sent := self._transmit(data)) < len(data) and not self._closed:
            self._unsent += memoryview(data)[sent:]
            self._loop.add_writer(self._fd, self._flush)
            self._update_reader()
            if self._protocol is not None:
                self.deadline = time.monotonic() + WRITE_S
                self._protocol.pause_writing()

    def _transmit(self, data: bytes | bytearray | memoryview) -> int:
        try:
            return self._socket.send(data)
        except BlockingIOError:
            return 0
        except OSError as error:
            self._close_socket(error)
            return 0

    def _flush(self) -> None:
        del self._unsent[: self._transmit(self._unsent)]
        if self._closed:
            return
        if self._protocol is not None:
            self.deadline = time.monotonic() + WRITE_S if self._unsent else inf
        if self._unsent:
            return
        self._loop.remove_writer(self._fd)
        if self._closing:
            self._linger()
            return
        self._update_reader()
        if self._protocol is not None:
            self._protocol.resume_writing()

    def _linger(self) -> None:
        if self._closed:
            return
        self._release_protocol(None)
        with suppress(OSError):
            self._socket.shutdown(socket.SHUT_WR)
        self.deadline = time.monotonic() + LINGER_S
        self._on_readable = self._discard
        self._read_bytes = READ_BYTES
        self._update_reader()

    def _close_socket(self, error: Exception | None) -> None:
        if self._closed:
            return
        self._closing = self._closed = True
        self._update_reader()
        if self._unsent:
            self._loop.remove_writer(self._fd)
            self._unsent = bytearray()
        self._socket.close()
        self._release_protocol(error)
        self._owner.closed(self)
        self.session = None  # frees OpenSSL's buffers, whoever still has this connection
        del self._on_readable  # a cycle, which only the garbage collector would free

    def _release_protocol(self, error: Exception | None) -> None:
        if self._protocol is not None:
            self._loop.call_soon(self._protocol.connection_lost, error)
            self._protocol = None
