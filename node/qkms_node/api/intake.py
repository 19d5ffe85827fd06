"""Back-pressure for large requests, which a node can read faster than it serves them."""

import asyncio
from collections import deque
from dataclasses import dataclass, field

WAIT_S = 5.0
"""The longest wait. It leaves a request at `rpc.listen` half of its time to arrive."""


@dataclass(slots=True)
class _Line:
    used: int = 0
    waiting: deque[tuple[int, asyncio.Future[None]]] = field(default_factory=deque)


class Intake:
    """Admits up to `size` bytes of requests per principal at once. Further requests wait in order of arrival.

    It refuses nothing: after WAIT_S a request is admitted anyway, and the memory budget decides. A request is
    admitted once, with its whole size, so an admitted request never waits for one that is still queued.
    """

    def __init__(self, size: int) -> None:
        self._size = size
        self._lines: dict[str, _Line] = {}

    async def enter(self, principal: str, amount: int, waited_s: float = 0.0) -> None:
        """Waits for room. Call `leave` afterwards, unless it was cancelled. `waited_s` counts towards WAIT_S."""
        line = self._lines.setdefault(principal, _Line())
        if not line.waiting and self._fits(line, amount):
            line.used += amount
            return
        loop = asyncio.get_running_loop()
        place = amount, (entered := loop.create_future())
        line.waiting.append(place)
        timer = loop.call_later(WAIT_S - waited_s, _let_in, line, place)
        try:
            await entered
        except asyncio.CancelledError:
            _let_in(line, place)
            self.leave(principal, amount)
            raise
        finally:
            timer.cancel()

    def leave(self, principal: str, amount: int) -> None:
        """Gives the room to those that wait."""
        line = self._lines[principal]
        line.used -= amount
        while line.waiting and self._fits(line, line.waiting[0][0]):
            _let_in(line, line.waiting[0])
        if not line.used:
            del self._lines[principal]

    def _fits(self, line: _Line, amount: int) -> bool:
        return not line.used or line.used + amount <= self._size


def _let_in(line: _Line, place: tuple[int, asyncio.Future[None]]) -> None:
    """Admits a waiting request, and does nothing if it was admitted already.

    A cancelled request is counted too, because it gives its room back afterwards.
    """
    if place in line.waiting:
        line.waiting.remove(place)
        amount, entered = place
        line.used += amount
        if not entered.done():
            entered.set_result(None)
