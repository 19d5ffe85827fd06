"""Runs the sessions of `qkms.tls` on blocking sockets.

The SDK imports this and not `adapter`: gevent warns about subclasses of `ssl.SSLContext` that it cannot patch.
"""

import socket
from contextlib import suppress

from qkms.tls import Session, TlsError

_READ_BYTES = 65536


def handshake_over(sock: socket.socket, session: Session) -> bytes:
    """Completes a handshake on a blocking socket; returns plaintext that came with it. Raises OSError."""
    plaintext = session.receive(b"")
    while not session.established:
        sock.sendall(session.drain())
        plaintext = receive_over(sock, session)
    sock.sendall(session.drain())
    return plaintext


def receive_over(sock: socket.socket, session: Session) -> bytes:
    """Reads once from a blocking socket and returns the plaintext, which may be none. Raises OSError."""
    data = sock.recv(_READ_BYTES)
    if not data:
        raise ConnectionResetError("the peer closed the connection")
    try:
        return session.receive(data)
    except TlsError:
        with suppress(OSError):
            sock.sendall(session.drain())
        raise
