"""KMEs that deadlock when both ends draw at once: after the first failure the ends take turns."""

import asyncio
from collections.abc import Awaitable, Sequence
from heapq import heappop, heappush
from itertools import count

import pytest

from qkms_qkd.errors import NoResponseError
from qkms_qkd.link import LinkStatus, QkdKey
from qkms_qkd.links.turn_taking import TURN_S, TurnTakingLink, until_turn_s


class Clock:
    """A clock that advances when everybody waits for it."""

    def __init__(self, now_s: float) -> None:
        self.now_s = now_s
        self._waiting: list[tuple[float, int, asyncio.Future[None]]] = []
        self._numbers = count()

    async def sleep(self, seconds: float) -> None:
        woken = asyncio.get_running_loop().create_future()
        heappush(self._waiting, (self.now_s + seconds, next(self._numbers), woken))
        await woken

    async def run(self, *work: Awaitable[object]) -> list[object]:
        """The results of all tasks."""
        ending = asyncio.gather(*work, return_exceptions=True)
        while not ending.done():
            for _ in range(20):
                await asyncio.sleep(0)
            if self._waiting:
                self.now_s, _, woken = heappop(self._waiting)
                woken.set_result(None)
        return list(await ending)


class LockingKme:
    """Locks its store, then asks the KME of the `other` end. Gives no answer if that one has done the same."""

    other: LockingKme

    def __init__(self, clock: Clock, peer_sae: str) -> None:
        self.peer_sae = peer_sae
        self.locked = False
        self._clock = clock

    async def status(self) -> LinkStatus:
        return LinkStatus(self.peer_sae, "kme-x", "", 256, 5, 5, 1)

    async def draw(self, number: int = 1, size_bits: int = 256) -> list[QkdKey]:
        self.locked = True
        await self._clock.sleep(0.2)
        hangs = self.other.locked
        await self._clock.sleep(3.0 if hangs else 0.2)
        self.locked = False
        if hangs:
            raise NoResponseError("kme-x", "no answer")
        return [QkdKey("k", bytes(32))] * number

    async def collect(self, key_ids: Sequence[str], size_bits: int = 256) -> list[QkdKey]:
        return await self.draw()

    async def close(self) -> None:
        pass


@pytest.mark.parametrize("told", [False, True])
@pytest.mark.parametrize("begin_s", [1_800_000_000 + i / 4 for i in range(16)])
async def test_both_ends_get_their_keys_after_at_most_one_failure(begin_s: float, *, told: bool) -> None:
    clock = Clock(begin_s)
    one, other = LockingKme(clock, "node-2"), LockingKme(clock, "node-1")
    one.other, other.other = other, one
    # The clock of the second node is a third of a turn behind.
    ends = (
        TurnTakingLink(one, "node-1", told, lambda: clock.now_s, clock.sleep),
        TurnTakingLink(other, "node-2", told, lambda: clock.now_s - TURN_S / 3, clock.sleep),
    )
    first = await clock.run(*(end.draw() for end in ends))
    assert [type(outcome) for outcome in first] == [list if told else NoResponseError] * 2
    for _ in range(3):
        again = await clock.run(ends[0].draw(), ends[1].collect(["k"]))
        assert [type(outcome) for outcome in again] == [list] * 2


async def test_a_kme_that_answers_needs_no_turns() -> None:
    clock = Clock(1_800_000_000 + 1.5 * TURN_S)
    kme = kme_alone = LockingKme(clock, "node-2")
    kme.other = LockingKme(clock, "node-1")
    link = TurnTakingLink(kme_alone, "node-1", False, lambda: clock.now_s, clock.sleep)
    begun_s = clock.now_s
    await clock.run(link.draw())
    assert clock.now_s - begun_s == pytest.approx(0.4)


def test_turns_never_overlap() -> None:
    begins = {first: {i / 10 + until_turn_s(i / 10, first=first) for i in range(200)} for first in (True, False)}
    assert min(abs(one - other) for one in begins[True] for other in begins[False]) > TURN_S / 2
