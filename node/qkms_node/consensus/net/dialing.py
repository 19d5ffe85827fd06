"""When and where to dial a member: addresses, name resolution and backoff.

A round of attempts tries every address of the member. The delay between rounds grows up to a limit, with jitter,
so that members that lost each other at the same time do not all reconnect at the same time. Names are resolved on
a separate thread, because resolution blocks and the engine's thread must not. Numeric addresses need no thread.
"""

import ipaddress
import random
import socket
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor

from qkms.addresses import split_address
from qkms.net.resolver import SocketAddress, resolve


def _numeric(host: str, port: int) -> SocketAddress | None:
    try:
        version = ipaddress.ip_address(host).version
    except ValueError:
        return None
    return (socket.AF_INET if version == 4 else socket.AF_INET6), (host, port)


class Resolver:
    """Resolves `host:port` strings without blocking. Calls `wake` when a resolution has finished."""

    def __init__(self, wake: Callable[[], None]) -> None:
        self._wake = wake
        self._thread: ThreadPoolExecutor | None = None
        self._asked: dict[str, Future[list[SocketAddress]]] = {}

    def find(self, address: str) -> list[SocketAddress] | None:
        """Returns the addresses, or None while they are being resolved: call again. Raises OSError if unknown."""
        host, port = split_address(address)
        numeric = _numeric(host, port)
        if numeric is not None:
            return [numeric]
        asked = self._asked.get(address)
        if asked is None:
            self._thread = self._thread or ThreadPoolExecutor(1, "qkms-resolve")
            asked = self._asked[address] = self._thread.submit(resolve, host, port)
            asked.add_done_callback(lambda _: self._wake())
        if not asked.done():
            return None
        del self._asked[address]
        return asked.result()

    def close(self) -> None:
        """Abandons pending resolutions without waiting for one that blocks."""
        if self._thread is not None:
            self._thread.shutdown(wait=False, cancel_futures=True)


class Round:
    """The addresses of one member that are still to try. `current`: that of the latest attempt."""

    def __init__(self) -> None:
        self.remaining: list[SocketAddress] = []
        self.current: SocketAddress | None = None
        self._reached: SocketAddress | None = None
        self._origin: SocketAddress | None = None
        self._resolved: list[SocketAddress] = []

    @property
    def is_configured(self) -> bool:
        """Whether `current` is an address of the member's name, and not only one that a connection came from."""
        return self.current in self._resolved

    def begin(self, addresses: list[SocketAddress]) -> None:
        """Starts a round over the addresses that the member's name resolves to.

        The address at which the member responded last comes first. Its origin, if there is one, comes last.
        """
        self._resolved = addresses
        self.remaining = sorted(addresses, key=lambda address: address != self._reached)
        if self._origin is not None and self._origin not in addresses:
            self.remaining.append(self._origin)
        self._origin = None

    def add_origin(self, address: str, host: str) -> None:
        """Notes the *origin*: the IP address `host`, from which the member configured at `address` has connected.

        The member's name may still resolve to its previous address, or to none. So the origin is tried once, after
        the resolved addresses. TLS checks only the name of whoever answers there, so call this only for the
        member's own certificate. Any signing node's CA could issue another one with that name.
        """
        name, port = split_address(address)
        if _numeric(name, port) is None:
            self._origin = _numeric(host.removeprefix("::ffff:"), port)

    def extend(self) -> None:
        """Adds the origin (see `add_origin`) to the end of a round that has already begun."""
        if self._origin is not None and self._origin not in (self.current, *self.remaining):
            self.remaining.append(self._origin)
        self._origin = None

    def take(self) -> SocketAddress:
        """Returns the next address."""
        self.current = self.remaining.pop(0)
        return self.current

    def succeeded(self) -> None:
        """Ends the round, because the member has responded at `current`."""
        self._reached = self.current
        self.remaining = []
        self._origin = None

    def describe_current(self) -> str:
        """Returns `current` as host:port."""
        host, port, *_ = self.current[1] if self.current else ("", 0)
        return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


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
