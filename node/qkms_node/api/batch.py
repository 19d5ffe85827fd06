"""The items of one request. Few of them become a call of their own: most join a run (`api.runs`)."""

from collections.abc import Sequence
from typing import Any

from qkms_node.api.call import CALL_BYTES, Call
from qkms_node.api.caller import Caller
from qkms_node.api.operations import Operation
from qkms_node.errors import QkmsError

Item = tuple[Operation[Any, Any], Any, QkmsError | None]
"""An operation, its request if that could be decoded, and the error that refuses it before it runs."""


class Batch:
    """`outer`: the call that carries the items, if any. `timeout_s`: that of each item."""

    def __init__(
        self,
        caller: Caller,
        items: Sequence[Item],
        outer: Call[Any, Any] | None = None,
        timeout_s: float | None = None,
    ) -> None:
        self.caller = caller
        self.items = items
        self.outer = outer
        self._timeout_s = timeout_s
        self.results: list[Any] = [None] * len(items)
        """The response or error of each item. Nothing of it may be sent before every call is delivered."""

    def estimate_bytes(self) -> int:
        """The sum of the items' `Call.bytes`."""
        costs = [each.cost(request) for each, request, error in self.items if each.cost and error is None]
        return CALL_BYTES * len(self.items) + 2 * sum(costs)

    def build_call(self, position: int, waited_s: float = 0.0) -> Call[Any, Any]:
        """`waited_s` counts against the item's time, or slow items could outlast the batch's own deadline."""
        timeout_s = None if self._timeout_s is None else max(0.0, self._timeout_s - waited_s)
        call = build_call(self.caller, self.items[position], self.outer, timeout_s)
        call.position = position
        return call

    def collect(self, call: Call[Any, Any]) -> int:
        """Takes the result of a delivered call. Returns how many items it stands for."""
        count = 1 + len(call.followers)
        if call.error is None:
            self.results[call.position] = call.take_response()
        else:  # also withholds the responses of a run that could not be audited
            self.results[call.position : call.position + count] = [call.error] * count
        return count


def build_call(
    caller: Caller, item: Item, outer: Call[Any, Any] | None, timeout_s: float | None
) -> Call[Any, Any]:
    """The call for an item of a batch or stream."""
    operation, request, error = item
    call = Call(caller, operation, request)
    if error is not None:
        call.refuse(error)
    call.timeout_s = timeout_s
    if outer is not None:
        call.traceparent = outer.traceparent
        call.left_site = outer.left_site
    return call
