"""One connection to a member: frames over TLS on a non-blocking socket, encrypted once there is a key.

It never blocks and runs no thread: the owner calls `on_readable` and `on_writable` when the socket is ready, and
`wants_write` says whether to wait for writability. Frames are queued while the peer is slow. If the queue
exceeds its limit, the connection is closed, because dropping frames from the middle would break the order that
the engine relies on. The owner identifies the peer.
"""

import socket
from collections import deque
from contextlib import suppress
from functools import cached_property

from qkms.errors import InvalidInput
from qkms.tls import Chain, Context, Session, TlsError
from qkms_node.consensus.model.messages import Received
from qkms_node.consensus.net.encrypted_frames import FrameDecryptor, FrameEncryptor
from qkms_node.consensus.net.frames import RECORD_BYTES, FrameReader, FrameRejected, frame
from qkms_node.consensus.net.identity import common_version

READ_BYTES = 256 * 1024


class ConnectionLost(Exception):
    """The connection cannot continue; the message says why."""

    code = "CONNECTION_LOST"


class Connection:
    """A TLS connection to a member, with its queue of outgoing frames. FrameReader explains `encrypted_only`.

    Attributes:
        peer: The member's id, which the owner sets once it has identified the peer.
        tls_failed: Whether the connection ended in a TLS error.
    """

    def __init__(
        self,
        sock: socket.socket,
        context: Context,
        *,
        max_frame: int,
        max_queue: int,
        encrypted_only: bool = False,
    ) -> None:
        self.sock = sock
        self.accepted = context.server_side
        self.peer: str | None = None
        self.closed = False
        self.tls_failed = False
        self.tls = Session(context)
        self._trusted_by = context
        self.encryptor = FrameEncryptor()
        self.decryptor = FrameDecryptor()
        self._reader = FrameReader(max_frame, self.decryptor.decrypt, encrypted_only=encrypted_only)
        self._max_queue = max_queue
        self._frames: deque[bytes] = deque()
        self._frames_bytes = 0
        self._outgoing = memoryview(b"")

    @property
    def wants_write(self) -> bool:
        """True if data is waiting for the socket."""
        return bool(self._outgoing) or (self.tls.established and bool(self._frames))

    @cached_property
    def version(self) -> int:
        """The newest version that both ends support; known after the handshake."""
        return common_version(self.tls)

    @property
    def chain(self) -> Chain:
        """The peer's certificates, after the handshake."""
        assert self.tls.peer is not None
        return self.tls.peer

    def is_trusted_by(self, context: Context) -> bool:
        """Whether the CAs of `context`, which may be newer than the handshake, accept the peer's certificates."""
        if context is not self._trusted_by and context.verify(self.chain.certificates) is None:
            return False
        self._trusted_by = context
        return True

    def allow_plain(self) -> None:
        """Ends `encrypted_only`, once the peer is identified as one that needs no QKD key."""
        self._reader.allow_plain()

    def queue(self, message: Received) -> None:
        """Queues a message, which `on_writable` sends. Raises ConnectionLost if the queue is full."""
        data = frame(message)
        self._frames.append(data)
        self._frames_bytes += len(data)
        if self._frames_bytes + len(self._outgoing) > self._max_queue:
            raise ConnectionLost(f"the peer is too slow: over {self._max_queue} bytes are queued")

    def on_readable(self) -> list[Received]:
        """Reads available data and returns the completed messages. Raises ConnectionLost."""
        try:
            data = self.sock.recv(READ_BYTES)
        except BlockingIOError, InterruptedError:
            return []
        except OSError as error:
            raise ConnectionLost(f"receiving failed: {error.strerror}") from error
        if not data:
            raise ConnectionLost("closed by the peer")
        plain = self._receive(data)
        if self.tls.peer_closed:
            raise ConnectionLost("closed by the peer")
        try:
            return self._reader.feed(plain)
        except FrameRejected as error:
            raise ConnectionLost(str(error)) from error

    def start(self) -> None:
        """Starts the handshake. Raises ConnectionLost."""
        self._receive(b"")

    def _receive(self, data: bytes) -> bytes:
        shaking_hands = not self.tls.established
        try:
            plain = self.tls.receive(data)
        except TlsError as error:
            self.tls_failed = True
            # The alert lets the other end log the reason; not worth waiting for if it does not fit at once.
            with suppress(OSError):
                self.sock.send(self.tls.drain())
            raise ConnectionLost(f"TLS {'handshake ' if shaking_hands else ''}failed: {error}") from error
        if shaking_hands:
            self._outgoing = memoryview(bytes(self._outgoing) + self.tls.drain())
        return plain

    def on_writable(self) -> None:
        """Sends as much as the socket accepts. Raises ConnectionLost."""
        try:
            while self._prepare_outgoing():
                sent = self.sock.send(self._outgoing)
                self._outgoing = self._outgoing[sent:]
        except BlockingIOError, InterruptedError:
            return
        except OSError as error:
            raise ConnectionLost(f"sending failed: {error.strerror}") from error

    def _prepare_outgoing(self) -> bool:
        """Prepares encrypted bytes if there is anything to send; returns True if there are any."""
        if self._outgoing:
            return True
        if self.tls.established and self._frames:
            plain: list[bytes] = []
            size = 0
            while self._frames and size < RECORD_BYTES:
                plain.append(self._frames.popleft())
                size += len(plain[-1])
            self._frames_bytes -= size
            try:
                self._outgoing = memoryview(self.tls.send(self.encryptor.encrypt(b"".join(plain))))
            except (InvalidInput, TlsError) as error:
                raise ConnectionLost(str(error)) from error
        return bool(self._outgoing)

    def close(self) -> None:
        """Closes the socket immediately."""
        self.closed = True
        self.sock.close()
