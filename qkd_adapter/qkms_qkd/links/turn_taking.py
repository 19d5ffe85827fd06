"""Link whose two ends take turns in requesting keys, always or once a request got no response. Satisfies Link.

Some KMEs lock their store, then tell the KME at the other end what was drawn or collected. If both ends do so at
once, each waits for the other, sometimes forever. The two nodes cannot agree on an order, so the clock decides:
the end whose SAE id sorts first uses even turns, the other one odd turns, and each begins in the first half of its
turn. Their clocks may differ by half a turn.
"""

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager

import structlog

from qkms_qkd.errors import NoResponseError
from qkms_qkd.link import Link, LinkStatus, QkdKey

log = structlog.get_logger(__name__)

TURN_S = 2.0


def until_turn_s(now_s: float, *, first: bool) -> float:
    """Seconds until the `first` end, or the other one, may send a request (`now_s`: Unix seconds)."""
    since_s = (now_s - (0.0 if first else TURN_S)) % (2 * TURN_S)
    return 0.0 if since_s < TURN_S / 2 else 2 * TURN_S - since_s


class TurnTakingLink:
    """Wraps `link` of the SAE `local_sae`. `in_turns`: take turns from the first request on."""

    def __init__(
        self,
        link: Link,
        local_sae: str,
        in_turns: bool = False,
        clock_s: Callable[[], float] = time.time,
        sleep: Callable[[float], Awaitable[None]] = asyncio.sleep,
    ) -> None:
        self.peer_sae = link.peer_sae
        self._link = link
        self._first = local_sae < link.peer_sae
        self._clock_s = clock_s
        self._sleep = sleep
        self._in_turns = in_turns

    async def status(self) -> LinkStatus:
        """The status of the wrapped link. Raises LinkError."""
        return await self._link.status()

    async def draw(self, number: int = 1, size_bits: int = 256) -> list[QkdKey]:
        """Draws from the wrapped link in this end's turn. Raises LinkError."""
        async with self._turn():
            return await self._link.draw(number, size_bits)

    async def collect(self, key_ids: Sequence[str], size_bits: int = 256) -> list[QkdKey]:
        """Collects from the wrapped link in this end's turn. Raises LinkError."""
        async with self._turn():
            return await self._link.collect(key_ids, size_bits)

    async def close(self) -> None:
        """Closes the wrapped link."""
        await self._link.close()

    @asynccontextmanager
    async def _turn(self) -> AsyncIterator[None]:
        """Waits for this end's turn if the ends take turns, which they do once a request got no response."""
        if self._in_turns:
            await self._sleep(until_turn_s(self._clock_s(), first=self._first))
        try:
            yield
        except NoResponseError as error:
            if not self._in_turns:
                log.warning("kme.asked_in_turns", kme=error.kme, peer=self.peer_sae)
            self._in_turns = True
            raise
