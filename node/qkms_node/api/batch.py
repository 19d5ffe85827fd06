"""Turns the items of one request into calls.

Most of a small item's cost is its admission, not its cipher. So items of the same kind (`Operation.kind`) form a
run: one call, whose handler gets the list of their requests. Each item still has its own result and audit record.

For example, a batch encrypts under the keys a, b, a, a, a, and the context of item 4 is too long. The first call
serves items 1 and 3, and its run ends at item 4. The second call serves item 2. The third call is item 4, which
fails as it would alone. The fourth call serves item 5.

Only the first item of a run can fail or wait. A run also ends as soon as the ledger changes or the principal's
turn is over, so a revocation stops a batch between any two items.
"""

import asyncio
from collections.abc import Callable, Hashable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

from qkms_node.api.call import CALL_BYTES, AnyCall, Call
from qkms_node.api.caller import Caller
from qkms_node.api.operations import Operation
from qkms_node.audit.trail import Barrier, trail
from qkms_node.errors import QkmsError

QUEUED_ITEMS = 16
"""How many items of a batch wait in the work queue at once."""
BARRIER_WAIT_S = 1.0
"""How long a batch pauses for its first read barrier, which then serves all its items."""

Item = tuple[Operation[Any, Any], Any, QkmsError | None]
"""An operation, its request if that could be decoded, and the error that refuses it before it runs."""


class _Kind:
    """The items of one kind that no call has taken yet, in the order of the batch."""

    __slots__ = ("positions", "requests")

    def __init__(self) -> None:
        self.positions: list[int] = []
        self.requests: list[Any] = []


class Batch:
    """The items of one request. Pass it to `Pipeline.run_batch`, once.

    Args:
        outer: The call that carries the items, if the request is an operation itself.
        timeout_s: The time that each item may wait.
    """

    def __init__(
        self, caller: Caller, items: Sequence[Item], outer: AnyCall | None = None, timeout_s: float | None = None
    ) -> None:
        self.caller = caller
        self.items = items
        self.outer = outer
        self._timeout_s = timeout_s
        self._results: list[Any] = [None] * len(items)
        self._undelivered = len(items)
        self._delivered: asyncio.Future[None] | None = None
        self._waiting: list[AnyCall] = []

    def estimate_bytes(self) -> int:
        """Returns the sum of the items' `Call.bytes`."""
        costs = [each.cost(request) for each, request, error in self.items if each.cost and error is None]
        return CALL_BYTES * len(self.items) + 2 * sum(costs)

    def build_call(self, position: int, waited_s: float = 0.0) -> AnyCall:
        """Returns the call for one item.

        `waited_s` counts against the item's time, or slow items could outlast the batch's own deadline.
        """
        timeout_s = None if self._timeout_s is None else max(0.0, self._timeout_s - waited_s)
        return build_call(self.caller, self.items[position], self.outer, timeout_s)

    async def submit_all(
        self,
        submit: Callable[[AnyCall, Callable[[AnyCall], None]], None],
        watch_ledger: Callable[[], Callable[[], bool]],
        is_turn_over: Callable[[], bool],
        *,
        is_tracing: bool,
    ) -> None:
        """Starts calls until every item has one. It pauses whenever its turn is over, or many calls wait.

        Args:
            watch_ledger: Returns a function that tells whether the ledger has stayed unchanged since.
            is_tracing: Whether every call needs a task, for its span.
        """
        now_s = asyncio.get_running_loop().time
        begun_s = now_s()
        waited_s = 0.0
        barrier = Barrier()
        has_waited_for_barrier = False
        queued: set[asyncio.Task[None]] = set()
        for position, kind in enumerate(self._sort_by_kind()):
            if not kind.positions or kind.positions[0] != position:
                continue  # the run of an earlier item has served this one
            call = self.build_call(position, waited_s)
            call.join_batch(self.outer, barrier, kind.requests)
            positions = [position]
            is_unchanged = watch_ledger()
            submit(call, partial(self._collect, positions))
            later = _continue_run(call.take_later_responses(), is_unchanged, is_turn_over)
            count = 1 + len(later)
            call.later_requests = kind.requests[1:count]
            positions += kind.positions[1:count]
            for at, response in zip(positions[1:], later, strict=True):
                self._results[at] = response
            del kind.positions[:count], kind.requests[:count]

            if call.task is not None:
                self._waiting.append(call)
                if call.is_work or is_tracing:
                    queued.add(call.task)
                if barrier.is_asked_for and not has_waited_for_barrier:
                    await asyncio.wait([call.task], timeout=BARRIER_WAIT_S)
                    has_waited_for_barrier = True
                    waited_s = now_s() - begun_s
            if len(queued) >= QUEUED_ITEMS:
                _, queued = await asyncio.wait(queued, return_when=asyncio.FIRST_COMPLETED)
                waited_s = now_s() - begun_s
            elif is_turn_over():
                await asyncio.sleep(0)

    async def wait_for_results(self) -> list[Any]:
        """Returns the response or QkmsError of each item, once the pipeline has delivered every call."""
        if self._undelivered:
            self._delivered = asyncio.get_running_loop().create_future()
            await self._delivered
        return self._results

    def cancel(self) -> None:
        """Cancels the calls that still wait."""
        while self._waiting:
            self._waiting.pop().cancel()

    def _sort_by_kind(self) -> list[_Kind]:
        """Returns the kind of each item. An item that cannot be part of a run has a kind of its own."""
        kinds: dict[Hashable, _Kind] = {}
        of_items = []
        for position, (operation, request, error) in enumerate(self.items):
            name = (operation, operation.kind(request)) if operation.kind and error is None else position
            kind = kinds.get(name) or kinds.setdefault(name, _Kind())
            kind.positions.append(position)
            kind.requests.append(request)
            of_items.append(kind)
        return of_items

    def _collect(self, positions: list[int], call: AnyCall) -> None:
        """Takes the result of a delivered call, which has served the items at `positions`."""
        if call.error is None:
            self._results[positions[0]] = call.take_response()
        else:  # this also withholds the later responses of a run that could not be audited
            for position in positions:
                self._results[position] = call.error
        self._undelivered -= len(positions)
        if not self._undelivered and self._delivered is not None and not self._delivered.done():
            self._delivered.set_result(None)


def _continue_run(
    responses: Iterator[Any], is_unchanged: Callable[[], bool], is_turn_over: Callable[[], bool]
) -> list[Any]:
    """Returns a handler's further responses, for as long as the admission of its first request holds.

    The request at which the run ends has had no effect. It starts the next call, and raises any error again there.
    """
    served = []
    outer = trail.set(None)  # without a call, a handler that tries to wait fails, which ends the run
    with suppress(Exception):  # including the StopIteration after the last response
        while not is_turn_over():
            response = next(responses)
            if not is_unchanged():
                break
            served.append(response)
    trail.reset(outer)
    return served


def build_call(caller: Caller, item: Item, outer: AnyCall | None, timeout_s: float | None) -> AnyCall:
    """Returns the call for an item of a batch or stream."""
    operation, request, error = item
    call = Call(caller, operation, request)
    if error is not None:
        call.refuse(error)
    call.timeout_s = timeout_s
    if outer is not None:
        call.traceparent = outer.traceparent
        call.left_site = outer.left_site
    return call
