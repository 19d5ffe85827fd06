"""Chooses free loopback ports for the listeners of a cluster before they are bound.

Processes that start clusters at the same time never choose the same port: each locks one byte per port in a shared
file, and the kernel releases the locks when the process ends. `QKMS_PORTS=first-last` restricts the choice.
"""

import fcntl
import os
import random
import socket
from contextlib import ExitStack
from functools import cache

# Below the range from which the kernel takes ports for outgoing connections (ip_local_port_range, from 32768 by
# default), so that no connection takes a listener's port while its member restarts.
RANGE = range(20_000, 32_000)
MAX_LOCKED = 1_500
"""Maximum number of ports that a process keeps locked. Beyond that it releases the oldest ones."""
ATTEMPTS = 200
# One file for all processes, regardless of TMPDIR.
LOCKS = "/tmp/qkms-ports"  # noqa: S108  (mode 0600, and O_NOFOLLOW rejects links)
VARIABLE = "QKMS_PORTS"

_given: dict[int, None] = {}


def own_range() -> range:
    """The ports available to this process: those of QKMS_PORTS, otherwise RANGE. Raises ValueError."""
    text = os.environ.get(VARIABLE)
    if text is None:
        return RANGE
    first, dash, last = text.partition("-")
    if not (dash and first.isdecimal() and last.isdecimal() and 1024 <= int(first) <= int(last) <= 65_535):
        raise ValueError(f"{VARIABLE}: {text!r} is not of the form first-last with two ports from 1024 to 65535")
    return range(int(first), int(last) + 1)


def free_ports(count: int, within: range | None = None) -> list[int]:
    """Returns `count` different loopback ports that are free now, by default from `own_range`. Raises OSError."""
    within = own_range() if within is None else within
    _give_back(within)
    found: list[int] = []
    with ExitStack() as held:
        for port in random.sample(within, min(len(within), count + ATTEMPTS)):
            if port in _given or not _lock(port):
                continue
            try:
                held.enter_context(socket.socket()).bind(("127.0.0.1", port))
            except OSError:
                _unlock(port)
                continue
            found.append(port)
            _given[port] = None
            if len(found) == count:
                return found
    raise OSError(f"found only {len(found)} of {count} free ports from {within.start} to {within.stop - 1}")


def is_taken(port: int) -> bool:
    """Whether a program listens at this loopback port; never for 0."""
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)  # the port may have old connections
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            return True
    return False


def _give_back(within: range) -> None:
    """Releases ports so that half of `within`, rounded down, stays available."""
    mine = [port for port in _given if port in within]
    for port in mine[: max(0, len(mine) - min(MAX_LOCKED, (len(within) + 1) // 2))]:
        del _given[port]
        _unlock(port)


@cache
def _locks() -> int:
    """The file whose bytes represent ports.

    Never closed, because closing it would release every lock of this process.
    """
    return os.open(f"{LOCKS}-{os.getuid()}", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW, 0o600)


def _lock(port: int) -> bool:
    try:
        fcntl.lockf(_locks(), fcntl.LOCK_EX | fcntl.LOCK_NB, 1, port)
    except BlockingIOError, PermissionError:  # locked by another process; the error depends on the system
        return False
    return True


def _unlock(port: int) -> None:
    fcntl.lockf(_locks(), fcntl.LOCK_UN, 1, port)
