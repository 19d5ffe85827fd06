"""Gives a gRPC server a Unix socket that only its owner can open, unless another process serves it.

gRPC deletes whatever socket is at its path, both when it binds and when it stops. So it binds a temporary name,
which is then renamed.
"""

import fcntl
import os
import secrets
import socket
import stat
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import grpc

from qkms.fs import lookup

MAX_PATH_BYTES = 107
STOP_GRACE_S = 1.0


class SocketUnavailable(Exception):
    """The socket's path cannot be used; the message says why."""


class SocketTaken(SocketUnavailable):
    """Another process serves the socket, or has removed it. A later start may succeed."""


@contextmanager
def serve_at(server: grpc.Server, path: Path) -> Iterator[Callable[[], None]]:
    """Runs the server during the block. Raises SocketUnavailable.

    Yields a function that raises SocketTaken once the path no longer leads to this server.
    """
    temporary = path.absolute().with_name(f".{secrets.token_hex(3)}")
    if max(len(bytes(path.absolute())), len(bytes(temporary))) > MAX_PATH_BYTES:
        raise SocketUnavailable(f"{path} is too long for a socket; choose a path of at most 100 bytes")
    try:
        try:
            with _lock_folder(path):
                _require_free(path)
                _bind(server, temporary)
                server.start()
                own = temporary.stat()
                temporary.replace(path)
        except OSError, RuntimeError:
            raise SocketUnavailable(f"{path} cannot be bound; its folder must exist and be writable") from None

        def require_own() -> None:
            with suppress(FileNotFoundError):
                if os.path.samestat(own, path.stat()):
                    return
            raise SocketTaken(f"{path} was removed or replaced by another process; start the plugin again")

        try:
            yield require_own
        finally:
            # While the server still listens, no other plugin takes the path.
            with suppress(SocketTaken, FileNotFoundError):
                require_own()
                path.unlink()
    finally:
        server.stop(STOP_GRACE_S).wait()


@contextmanager
def _lock_folder(path: Path) -> Iterator[None]:
    """Locks the socket's folder during the block, so that plugins that start together take turns."""
    folder = os.open(path.parent, os.O_RDONLY | os.O_DIRECTORY)
    try:
        fcntl.flock(folder, fcntl.LOCK_EX)
        yield
    finally:
        os.close(folder)


def _require_free(path: Path) -> None:
    mode = lookup.find_mode(path, follow_symlinks=False)
    if mode is not None and not stat.S_ISSOCK(mode):
        raise SocketUnavailable(f"{path} exists and is not a socket; choose another path")
    with socket.socket(socket.AF_UNIX) as probe:
        probe.setblocking(False)
        try:
            probe.connect(str(path))
        except FileNotFoundError, ConnectionRefusedError:  # the latter was left by a killed process
            return
        except PermissionError:
            raise SocketUnavailable(f"{path} belongs to another user; remove it, or choose another path") from None
        except BlockingIOError:
            pass  # its process hangs, and the backlog is full
    raise SocketTaken(f"another process serves {path}; stop it, or choose another path")


def _bind(server: grpc.Server, path: Path) -> None:
    before = os.umask(0o177)
    try:
        server.add_insecure_port(f"unix:{path}")
    finally:
        os.umask(before)
