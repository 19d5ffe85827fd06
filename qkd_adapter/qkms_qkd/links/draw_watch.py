"""Link to one KME whose status also says whether draws work. Satisfies Link.

A KME may report a good status and fail every draw. After a failed draw, this link therefore draws and discards a
key now and then, until a draw succeeds. It also does so once when the link goes down, because many KMEs need the
fibre to agree on a stored key. An empty store is no failure, unless the KME reports plenty of keys.
"""

import asyncio
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace

from qkms_qkd.errors import LinkError
from qkms_qkd.link import Link, LinkStatus, QkdKey
from qkms_qkd.links.draw_policy import DrawPolicy
from qkms_qkd.links.zero_count import FEW

REPORTED_AFTER = 2
"""Failed draws in a row. One lost response says nothing about the KME."""
PROBE_S = (1.0, 1.0, 2.0, 4.0, 8.0)
"""The pause after each failure; the last one repeats. A probe may cost a key although it fails."""


class DrawWatchLink:
    """Wraps `link`, which leads to the KME `kme_id`. Sets `LinkStatus.draw_failure`."""

    def __init__(
        self, link: Link, kme_id: str, policy: DrawPolicy, monotonic_s: Callable[[], float] = time.monotonic
    ) -> None:
        self.peer_sae = link.peer_sae
        self._link = link
        self._kme_id = kme_id
        self._policy = policy
        self._monotonic_s = monotonic_s
        self._stored = 0
        self._is_down = False
        self._failure: LinkError | None = None
        self._failures = 0
        self._probe_s: float | None = None
        self._probe: asyncio.Task[None] | None = None

    async def status(self) -> LinkStatus:
        """The KME's status. Starts a probe if one is due. Raises LinkError."""
        try:
            status = await self._link.status()
        except LinkError:
            self._clear()  # this failure explains those of the draws, and has its own alarm
            raise
        self._stored = status.stored_key_count or 0
        if self._is_down and status.up:
            self._clear()
        elif status.up is False and not self._is_down and self._stored > FEW:
            self._probe_s = self._monotonic_s()
        self._is_down = self._is_down if status.up is None else not status.up
        is_due = self._probe_s is not None and self._probe_s <= self._monotonic_s()
        is_idle = self._probe is None or self._probe.done()
        if is_due and is_idle and self._policy.check_draw(self._kme_id, status) is None:
            self._probe = asyncio.create_task(self._draw_and_discard())
        return replace(status, draw_failure=self._failure) if self._failures >= REPORTED_AFTER else status

    async def draw(self, number: int = 1, size_bits: int = 256) -> list[QkdKey]:
        """Draws from the wrapped link. Raises LinkError."""
        try:
            keys = await self._link.draw(number, size_bits)
        except LinkError as error:
            if error.code == "STORE_EXHAUSTED" and self._stored < number + FEW:
                self._clear()
            else:
                self._probe_s = self._monotonic_s() + PROBE_S[min(self._failures, len(PROBE_S) - 1)]
                self._failure = error.copy()
                self._failures = self._failures + 1
            raise
        self._clear()
        return keys

    async def collect(self, key_ids: Sequence[str], size_bits: int = 256) -> list[QkdKey]:
        """Collects from the wrapped link. Raises LinkError."""
        return await self._link.collect(key_ids, size_bits)

    async def close(self) -> None:
        """Stops probing, and closes the wrapped link."""
        if self._probe is not None:
            self._probe.cancel()
            await asyncio.gather(self._probe, return_exceptions=True)
        await self._link.close()

    async def _draw_and_discard(self) -> None:
        with suppress(LinkError):
            await self.draw()

    def _clear(self) -> None:
        self._failure = None
        self._failures = 0
        self._probe_s = None
