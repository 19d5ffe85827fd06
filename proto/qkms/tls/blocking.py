"""Runs the sessions of `qkms.tls` on blocking sockets.

The SDK imports this and not `adapter`: gevent warns about subclasses of `ssl.SSLContext` that it cannot patch.
"""

import socket
import time
from contextlib import suppress

from qkms.tls import Session, TlsError

_READ_BYTES = 65536


def handshake_over(sock: socket.socket, session: Session, end: float | None = None) -> bytes:
    """Completes a handshake on a blocking socket; returns plaintext that came with it. Raises OSError.

    `end`: as for `receive_over`.
    """
    plaintext = session.receive(b"")
    while not session.established:
        sock.sendall(session.drain())
        plaintext = receive_over(sock, session, end)
    sock.sendall(session.drain())
    return plaintext


def receive_over(sock: socket.socket, session: Session, end: float | None = None) -> bytes:
    """Reads once from a blocking socket and returns the plaintext, which may be none. Raises OSError.

    `end`: a monotonic deadline in place of the socket's timeout, which begins anew with every byte.
    """
    if end is not None:
        if (left := end - time.monotonic()) <= 0:
            raise TimeoutError("timed out")
        sock.settimeout(left)
    data = sock.recv(_READ_BYTES)
    if not data:
        raise ConnectionResetError("the peer closed the connection")
    try:
        return session.receive(data)
    except TlsError:
        with suppress(OSError):
            sock.sendall(session.drain())
        raise
