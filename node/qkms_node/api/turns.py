"""Shares the event loop's time between principals (deficit round robin).

Work is charged to an account, which earns TURN_S in each turn of the event loop. Once that is used up, further
work of the account waits, the oldest first. A step cannot be interrupted, so after a long one the account sits out
as many turns as it has overdrawn. An idle loop runs through these in microseconds.
"""

import asyncio
import time
import types
from collections.abc import Callable, Coroutine, Generator
from contextvars import copy_context
from dataclasses import dataclass, field
from heapq import heappop, heappush
from itertools import count
from typing import Any, Literal

from qkms_node.api.operations import Operation

TURN_S = 0.004
SMALL_BYTES = 4 << 10

Account = tuple[str, Literal["input", "small", "large", "change", "urgent"]]
"""A principal and a kind of work.

Its input and small requests do not wait for its large ones, nor its reads and urgent calls for its changes.
"""


def choose_account(principal: str, size: int, operation: Operation[Any, Any] | None = None) -> Account:
    """Returns the account for a request of `size` bytes, whose operation may not be known yet."""
    if size > SMALL_BYTES:
        return principal, "large"
    if operation is not None and operation.urgent:
        return principal, "urgent"
    return principal, "change" if operation is not None and operation.writes else "small"


@dataclass(slots=True)
class _Queue:
    """The tasks that wait for one account's turn.

    Attributes:
        members: How many tasks wait, including those that were woken but have not run yet.
        served: How many tasks have run in this turn.
    """

    sleeping: list[tuple[int, int, asyncio.Future[None]]] = field(default_factory=list)
    members: int = 0
    served: int = 0
    was_full: bool = False

    def wake(self) -> None:
        """Wakes about as many tasks as fit into a turn, estimated from the last turn.

        A task that finds the turn used up goes back to sleep.
        """
        left = self.served + 1 if self.was_full else 2 * self.served + 2
        self.served = 0
        self.was_full = False
        while self.sleeping and left:
            if not (future := heappop(self.sleeping)[2]).cancelled():
                future.set_result(None)
                left -= 1


class Turns:
    """The accounts of one node. Use it on the event loop."""

    def __init__(self) -> None:
        self._used_s: dict[Account, float] = {}
        self._queues: dict[Account, _Queue] = {}
        self._unsettled_s = 0.0
        self._is_scheduled = False
        self._step_end_s: float | None = None
        self._numbers = count(1)
        self._context = copy_context()

    def is_free(self, account: Account) -> bool:
        """Whether work of this account may run now."""
        return self._used_s.get(account, 0.0) < TURN_S and account not in self._queues

    def charge(self, account: Account, begun_s: float) -> None:
        """Charges the time since `begun_s`, a value of `perf_counter`."""
        seconds = time.perf_counter() - begun_s
        self._used_s[account] = self._used_s.get(account, 0.0) + seconds
        self._unsettled_s += seconds
        # A callback for every small call would slow it, but their time must not cut a batch's turn short.
        if self._unsettled_s >= TURN_S / 4:
            self._schedule()

    async def wait(self, account: Account, place: int | None = None) -> None:
        """Returns once it is the account's turn. Do the work before the next `await`, and `charge` it."""
        if self.is_free(account):
            return
        place = next(self._numbers) if place is None else place
        queue = self._queues.get(account) or self._queues.setdefault(account, _Queue())
        queue.members += 1
        try:
            while True:
                woken = asyncio.get_running_loop().create_future()
                heappush(queue.sleeping, (place, next(self._numbers), woken))
                self._schedule()
                await woken
                if self._used_s.get(account, 0.0) < TURN_S:
                    queue.served += 1
                    return
                queue.was_full = True
        finally:
            queue.members -= 1
            if not queue.members:
                del self._queues[account]

    async def parse[T](self, principal: str, function: Callable[..., T], *arguments: object) -> T:
        """Calls a function that parses input, whose cost the peer chooses, when it is the principal's turn."""
        account: Account = principal, "input"
        await self.wait(account)
        begun_s = time.perf_counter()
        try:
            return function(*arguments)
        finally:
            self.charge(account, begun_s)

    @types.coroutine
    def run[T](
        self, account: Account, coroutine: Coroutine[Any, Any, T], *, first: bool = False
    ) -> Generator[Any, None, T]:
        """Awaits a coroutine. Each step, from one suspension to the next, waits for its turn and is charged.

        Inside another `run`, it only awaits the coroutine, and the outer call does the accounting.

        Args:
            first: Whether the coroutine continues work that has just had its turn. Its first step then runs at
                once, and its later steps go ahead of the work that waits.
        """
        if self._step_end_s is not None:
            return (yield from coroutine.__await__())
        place = 0 if first else next(self._numbers)
        awaited: Any = None
        has_begun = False
        while True:
            thrown: BaseException | None = None
            try:
                if has_begun:
                    yield awaited
                if not self.is_free(account) and (has_begun or not first):
                    yield from self.wait(account, place).__await__()
            except GeneratorExit:
                coroutine.close()
                raise
            except BaseException as error:  # a cancellation, or the failure of what the coroutine awaits
                thrown = error
                awaited = None
            has_begun = True
            begun_s = time.perf_counter()
            self._step_end_s = begun_s + TURN_S - self._used_s.get(account, 0.0)
            try:
                awaited = coroutine.send(None) if thrown is None else coroutine.throw(thrown)
            except StopIteration as stop:
                result: T = stop.value
                return result
            finally:
                self._step_end_s = thrown = None  # a traceback that passes this frame must not find itself
                self.charge(account, begun_s)

    def is_over(self) -> bool:
        """Whether the current step of `run` has used up its turn, and should suspend."""
        return self._step_end_s is not None and time.perf_counter() >= self._step_end_s

    def _schedule(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            asyncio.get_running_loop().call_soon(self._begin_turn, context=self._context)

    def _begin_turn(self) -> None:
        self._is_scheduled = False
        self._unsettled_s = 0.0
        self._used_s = {account: used - TURN_S for account, used in self._used_s.items() if used > TURN_S}
        for account, queue in self._queues.items():
            if self._used_s.get(account, 0.0) < TURN_S:
                queue.wake()
        if self._used_s or self._queues:
            self._schedule()
