"""Looks up host names, also with a time limit, which the system's resolver does not offer."""

import socket
import time
from concurrent.futures import Future
from contextlib import suppress
from ipaddress import ip_address
from typing import Any

from qkms import system
from qkms.system.detached import start_detached

KEEP_S = 60.0
"""How long a look-up serves further callers, if those before them have given up."""

SocketAddress = tuple[socket.AddressFamily, tuple[Any, ...]]

_unclaimed: dict[tuple[str, int], tuple[float, Future[list[SocketAddress]]]] = {}
"""The look-ups whose result nobody has taken yet, each with its start."""
system.register_at_fork(after_in_child=_unclaimed.clear)


def resolve(host: str, port: int) -> list[SocketAddress]:
    """Returns the addresses of `host` in the resolver's order. Blocks. Raises OSError."""
    try:
        found = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
    except ValueError as error:  # for example an empty label, as in "node..example"
        raise OSError(f"{host} is not a host name: {error}") from error
    return list(dict.fromkeys((family, address) for family, *_, address in found))


def resolve_within(host: str, port: int, timeout_s: float) -> list[SocketAddress]:
    """Like `resolve`, but raises TimeoutError after `timeout_s`.

    The look-up then goes on in its thread, and the next call takes its result. So a resolver that is slower than
    each attempt, as after the loss of the first name server, delays a connection but does not prevent it.
    """
    with suppress(ValueError):
        ip_address(host)
        return resolve(host, port)
    now = time.monotonic()
    begun, found = _unclaimed.get((host, port), (now, None))
    if found is None or now - begun > KEEP_S:
        try:
            found = start_detached(resolve, host, port)
        except RuntimeError:  # no thread starts while the interpreter exits
            return resolve(host, port)
        _unclaimed[host, port] = now, found
    try:
        found.exception(timeout_s)
    except TimeoutError:
        raise TimeoutError(f"the resolver has not answered for {host}") from None
    _unclaimed.pop((host, port), None)
    return list(found.result())
