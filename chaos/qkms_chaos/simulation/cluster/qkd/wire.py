"""Carries one request to a KME and its response back: latency, outages, broken connections, lost responses."""

import asyncio
import random
from collections.abc import Awaitable, Callable
from typing import NoReturn

from qkms_chaos.simulation.cluster.qkd.site import Site
from qkms_chaos.simulation.cluster.runtime.runtime import Runtime

MAX_LATENCY_S = 0.004
PEER_LOSS = 0.4
NODE_LOSS = 0.7
"""The shares of responses that a lossy site loses. Some must arrive, or no exchange of several steps gets far."""
KEY_OPERATIONS = ("draw", "collect", "assign", "claim", "carry")
OPERATIONS = (*KEY_OPERATIONS, "status", "hello", "offer", "probe", "discard")


class Wire:
    """The network between nodes and KMEs, and among KMEs."""

    def __init__(self, runtime: Runtime, rng: random.Random) -> None:
        self._runtime = runtime
        self._rng = rng
        self.doomed: list[tuple[Site, str]] = []
        """The next response of each site to that operation is lost."""
        self.key_requested = asyncio.Event()
        """Set whenever a request that moves keys reaches a KME."""

    async def exchange[T](
        self, origin: Site | str, target: Site, operation: str, handle: Callable[[], Awaitable[T]]
    ) -> T:
        """Runs `handle` in the KME of `target`, for another KME or for the node named `origin`.

        Never returns if a message is lost. Raises ConnectionRefusedError if the KME did not get the request, and
        ConnectionResetError if it may have.
        """
        await asyncio.sleep(self._rng.uniform(0, MAX_LATENCY_S))
        if _has("silent", origin, target):
            await _hang()
        if target.process.dead or _has("unreachable", origin, target):
            raise ConnectionRefusedError("connection refused")
        if operation in KEY_OPERATIONS:
            self.key_requested.set()
        pending: asyncio.Future[T | None] = self._runtime.loop.create_future()
        target.requests[pending] = None
        target.spawn(_respond(target, pending, handle))
        response = await pending
        if response is None:
            raise ConnectionResetError("connection reset")
        await asyncio.sleep(self._rng.uniform(0, MAX_LATENCY_S))
        if self._is_lost(origin, target, operation):
            self._runtime.trace(target.name, "response lost", operation)
            if operation == "collect":
                self._runtime.reach("a KME's response to a collection is lost")
            if self._rng.random() < 0.5:
                await _hang()
            raise ConnectionResetError("connection reset")
        return response

    def _is_lost(self, origin: Site | str, target: Site, operation: str) -> bool:
        if (target, operation) in self.doomed:
            self.doomed.remove((target, operation))
            return True
        if _has("silent", origin, target) or _has("unreachable", origin, target):
            return True
        # A node that gets no status asks for no key.
        is_lossy = operation not in ("status", "gauge") and _has("lossy", origin, target)
        return is_lossy and self._rng.random() < (NODE_LOSS if isinstance(origin, str) else PEER_LOSS)


def _has(condition: str, origin: Site | str, target: Site) -> bool:
    if isinstance(origin, str):
        return bool(target.conditions.get((condition, origin)))
    return bool(target.conditions.get((condition, origin.name)) or origin.conditions.get((condition, target.name)))


async def _respond[T](site: Site, pending: asyncio.Future[T | None], handle: Callable[[], Awaitable[T]]) -> None:
    """Like aiohttp's handlers, this goes on when the caller gives up."""
    response = await handle()
    site.requests.pop(pending, None)
    if not pending.done():
        pending.set_result(response)


async def _hang() -> NoReturn:
    while True:
        await asyncio.Event().wait()
