"""When and where to dial a member: addresses, name resolution and backoff.

The delay between attempts to an unreachable member grows up to a limit, with jitter, so that members that lost
each other at the same time do not all reconnect at the same time. Names are resolved on a separate thread,
because resolution blocks and the engine's thread must not. Numeric addresses need no thread.
"""

import ipaddress
import random
import socket
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor

from qkms.addresses import split_address

SocketAddress = tuple[socket.AddressFamily, tuple[str, int]]


def _numeric(host: str, port: int) -> SocketAddress | None:
    try:
        version = ipaddress.ip_address(host).version
    except ValueError:
        return None
    return (socket.AF_INET if version == 4 else socket.AF_INET6), (host, port)


def _resolve(host: str, port: int) -> SocketAddress:
    try:
        family, _, _, _, found = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)[0]
    except ValueError as error:  # for example an empty label, as in "node..example"
        raise OSError(f"{host} is not a host name: {error}") from error
    return family, (str(found[0]), int(found[1]))


class Resolver:
    """Resolves `host:port` strings without blocking. Calls `wake` when a resolution has finished."""

    def __init__(self, wake: Callable[[], None]) -> None:
        self._wake = wake
        self._thread: ThreadPoolExecutor | None = None
        self._asked: dict[str, Future[SocketAddress]] = {}

    def find(self, address: str) -> SocketAddress | None:
        """Returns the address, or None while it is being resolved: call again. Raises OSError if unknown."""
        host, port = split_address(address)
        numeric = _numeric(host, port)
        if numeric is not None:
            return numeric
        asked = self._asked.get(address)
        if asked is None:
            self._thread = self._thread or ThreadPoolExecutor(1, "qkms-resolve")
            asked = self._asked[address] = self._thread.submit(_resolve, host, port)
            asked.add_done_callback(lambda _: self._wake())
        if not asked.done():
            return None
        del self._asked[address]
        return asked.result()

    def close(self) -> None:
        """Abandons pending resolutions without waiting for one that blocks."""
        if self._thread is not None:
            self._thread.shutdown(wait=False, cancel_futures=True)


class Backoff:
    """When to try to connect to one member, in seconds of the caller's clock."""

    def __init__(self, shortest_s: float, longest_s: float, rng: random.Random) -> None:
        self._shortest = shortest_s
        self._longest = longest_s
        self._rng = rng
        self._step = shortest_s
        self.due_at = 0.0

    def failed(self, now: float) -> None:
        """Schedules the next attempt, after up to twice the previous delay."""
        self.due_at = now + self._step * (0.5 + self._rng.random() / 2)
        self._step = min(self._step * 2, self._longest)

    def reset(self, now: float) -> None:
        """Records that the member is reachable: resets the delay and allows the next attempt immediately."""
        self._step = self._shortest
        self.due_at = now
