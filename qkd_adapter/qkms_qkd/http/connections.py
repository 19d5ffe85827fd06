"""Decides which requests to a device's server may reuse a connection.

A server closes an idle connection when it likes, gunicorn after two seconds, and a request sent just then is lost.
A poll is then simply repeated. A request for keys must never be, so it reuses only a connection that was in use a
moment ago. No connection is reused after a minute, so that both ends' renewed certificates take effect.

A KME spends its keys even if nobody waits for them any more. So the time for a response begins when the request is
sent, however long the handshake has taken.
"""

import asyncio
import ssl
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from http.cookiejar import CookieJar
from typing import Any

import httpx

from qkms.tls.handshakes import guard_handshake

MAX_AGE_S = 60.0
SAFE_IDLE_S = 0.5
MAX_CONNECTIONS = 100

type Exchange[T] = Callable[[httpx.AsyncClient, dict[str, Any]], Awaitable[T]]
"""Sends one request with the given client and `extensions`, and reads its response."""


@dataclass(eq=False)
class _Connection:
    """A client that sends one request at a time, and so has at most one connection."""

    http: httpx.AsyncClient
    opened_s: float
    used_s: float


class Connections:
    """The connections to one server. `accept` is the header of that name."""

    def __init__(self, context: ssl.SSLContext, accept: str, timeout_s: float) -> None:
        self._context = context
        self._timeout_s = timeout_s
        # No compression: a small response must not unfold into a large one.
        self._headers = {"Accept": accept, "Accept-Encoding": "identity"}
        self._cookies = CookieJar()  # a load balancer may choose its server by them
        self._slots = asyncio.Semaphore(MAX_CONNECTIONS)
        self._all: set[_Connection] = set()
        self._idle: list[_Connection] = []  # the one that was used last is at the end
        self.is_closed = False

    async def send[T](self, exchange: Exchange[T], *, is_poll: bool) -> T:
        """Runs `exchange` on a suitable connection. Raises its errors, and TimeoutError."""
        async with asyncio.timeout(self._timeout_s) as limit, self._slots:
            await self._close_stale(MAX_AGE_S if is_poll else SAFE_IDLE_S)
            if self._idle:
                try:
                    return await self._use(self._idle.pop(), exchange, limit)
                except httpx.ReadError, httpx.WriteError, httpx.RemoteProtocolError, OSError:
                    if not is_poll:
                        raise
            return await self._use(self._open(), exchange, limit)

    async def close(self) -> None:
        """Closes all connections, which fails the requests in progress."""
        self.is_closed = True
        self._idle.clear()
        for connection in list(self._all):
            await connection.http.aclose()

    async def _close_stale(self, max_idle_s: float) -> None:
        def is_stale(connection: _Connection) -> bool:
            return time.monotonic() > min(connection.used_s + max_idle_s, connection.opened_s + MAX_AGE_S)

        while stale := next(filter(is_stale, self._idle), None):
            self._idle.remove(stale)
            self._all.remove(stale)
            await stale.http.aclose()

    def _open(self) -> _Connection:
        if self.is_closed:
            raise httpx.ConnectError("the link is closed")
        http = httpx.AsyncClient(
            verify=self._context,
            timeout=self._timeout_s,
            trust_env=False,
            headers=self._headers,
            cookies=self._cookies,
        )
        connection = _Connection(http, time.monotonic(), time.monotonic())
        self._all.add(connection)
        return connection

    async def _use[T](self, connection: _Connection, exchange: Exchange[T], limit: asyncio.Timeout) -> T:
        def restart_limit() -> None:
            if not limit.expired():
                limit.reschedule(asyncio.get_running_loop().time() + self._timeout_s)

        connection.used_s = time.monotonic()  # the server's idle time cannot begin earlier, even if we stand still
        try:
            result = await exchange(connection.http, guard_handshake(restart_limit))
        except BaseException:
            self._all.remove(connection)
            await connection.http.aclose()
            raise
        if not self.is_closed:
            self._idle.append(connection)
        return result
