"""Turns the items of one request into calls.

Most of a small item's cost is its admission, not its cipher. So the items of a ListedCall, or of Vault's
`batch_input`, that are of one kind (`Operation.kind`) form a run: one call, whose handler gets all of them. A run
has one decision of the policy, and one audit record with its count.

For example, five items encrypt under one key, and the context of item 3 is too long. The first call serves items 1
and 2, and its run ends at item 3. The second call is item 3, which fails as it would alone. The third call serves
items 4 and 5. Had the key been disabled, the first call's refusal would have ended all five.

Only the first item of a run can fail or wait. A run also ends as soon as the ledger changes or the principal's
turn is over, so a revocation stops a batch between any two items.
"""

import asyncio
from collections import defaultdict
from collections.abc import Callable, Hashable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

from qkms_node.api.call import CALL_BYTES, AnyCall, Call
from qkms_node.api.caller import Caller
from qkms_node.api.operations import Operation
from qkms_node.audit.trail import Barrier, trail
from qkms_node.errors import InvalidField, QkmsError
from qkms_node.service.ledger.refusals import is_revisable

QUEUED_ITEMS = 16
"""How many items of a batch wait in the work queue at once."""
BARRIER_WAIT_S = 1.0
"""How long a batch pauses for its first read barrier, which then serves all its items."""
_OF_ALL_ITEMS = frozenset({"PERMISSION_DENIED", "ALGORITHM_UNSUITABLE", "VERSION_LOST", "DEADLINE_EXCEEDED"})

Item = tuple[Operation[Any, Any], Any, QkmsError | None]
"""An operation, its request if that could be decoded, and the error that refuses it before it runs."""


class _Kind:
    """The items of one kind that no call has taken yet, in the order of the batch."""

    __slots__ = ("has_waited", "positions", "requests")

    def __init__(self) -> None:
        self.positions: list[int] = []
        self.requests: list[Any] = []
        self.has_waited = False
        """Whether the items have waited for the result of the first among them, and none was served since."""

    def take(self, count: int) -> tuple[list[int], list[Any]]:
        """Removes the next items, and returns their positions and requests."""
        taken = self.positions[:count], self.requests[:count]
        del self.positions[:count], self.requests[:count]
        return taken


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
        kinds = self._sort_by_kind()
        while kinds:
            awaited = []
            for kind in kinds:
                while kind.positions:
                    call = self.build_call(kind.positions[0], waited_s)
                    call.join_batch(self.outer, barrier, kind.requests)
                    self._start_run(call, kind, submit, watch_ledger(), is_turn_over)
                    if (task := call.task) is not None:
                        self._waiting.append(call)
                        if call.is_work or is_tracing:
                            queued.add(task)
                        if barrier.is_asked_for and not has_waited_for_barrier:
                            await asyncio.wait([task], timeout=BARRIER_WAIT_S)
                            has_waited_for_barrier = True
                            waited_s = now_s() - begun_s
                    if len(queued) >= QUEUED_ITEMS:
                        _, queued = await asyncio.wait(queued, return_when=asyncio.FIRST_COMPLETED)
                        waited_s = now_s() - begun_s
                    elif is_turn_over():
                        await asyncio.sleep(0)
                    if call.task is not None and kind.positions and not (call.is_work or kind.has_waited):
                        # The others would wait for the same: a fresh ledger, or the confirmation of a refusal.
                        kind.has_waited = True
                        awaited.append(call.task)
                        break
            if awaited:
                await asyncio.wait(awaited)
                waited_s = now_s() - begun_s
            kinds = [kind for kind in kinds if kind.positions]

    def _start_run(
        self,
        call: AnyCall,
        kind: _Kind,
        submit: Callable[[AnyCall, Callable[[AnyCall], None]], None],
        is_unchanged: Callable[[], bool],
        is_turn_over: Callable[[], bool],
    ) -> None:
        """Submits the call for the next item of a kind, and gives it as many further items as it can serve."""

        def share_error(_: object = None) -> None:
            if call.error is not None and kind.positions and _concerns_all(call.error):
                others, call.later_requests = kind.take(len(kind.positions))
                positions.extend(others)

        positions = kind.positions[:1]
        submit(call, partial(self._collect, positions))
        later = _continue_run(call.take_later_responses(), is_unchanged, is_turn_over)
        positions[:], requests = kind.take(1 + len(later))
        call.later_requests = requests[1:]
        for at, response in zip(positions[1:], later, strict=True):
            self._results[at] = response
        if call.task is None:
            kind.has_waited = False
            share_error()
        elif kind.positions:
            call.task.add_done_callback(share_error)  # that comes after the call's end, and before its record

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
        """Returns the kinds of the items. An item that cannot be part of a run has a kind of its own."""
        kinds: defaultdict[Hashable, _Kind] = defaultdict(_Kind)
        for position, (operation, request, error) in enumerate(self.items):
            kind = kinds[(operation, operation.kind(request)) if operation.kind and error is None else position]
            kind.positions.append(position)
            kind.requests.append(request)
        return list(kinds.values())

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


def _concerns_all(error: QkmsError) -> bool:
    """Whether an error depends only on the caller, the key or the node, so that a like item would get it too."""
    if isinstance(error, InvalidField):
        return False
    return is_revisable(error) or error.retry_after_s is not None or error.code in _OF_ALL_ITEMS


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
