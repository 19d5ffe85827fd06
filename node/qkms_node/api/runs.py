"""Runs: adjacent items of a batch that one admission serves.

The first item is an ordinary call. The next ones pass through the same handler under its trail, so each field is
checked as usual, but they get its decision and key version (`service.work.sharing`), and copies of its audit
record. The run ends before an item that needs anything else: another decision, a wait, an error, or a ledger that
has changed. That item has had no effect, and starts again as an ordinary call.
"""

from collections.abc import Callable, Iterable
from typing import Any

from qkms_node.api.call import Call
from qkms_node.audit.trail import trail


def can_lead(call: Call[Any, Any]) -> bool:
    """Whether a call has just succeeded by shared steps alone. Under a rate limit, each item takes a token."""
    return bool(call.shared_steps) and call.task is None and call.error is None and not call.charged


def answer_followers(
    first: Call[Any, Any],
    candidates: Iterable[Call[Any, Any]],
    is_unchanged: Callable[[], bool],
    is_turn_over: Callable[[], bool],
) -> list[Call[Any, Any]]:
    """Gives the leading candidates that are like `first` their responses, and returns them.

    `is_unchanged`: whether the ledger is the one that admitted `first`.
    """
    operation, caller, followers = first.operation, first.caller, list[Call[Any, Any]]()
    steps = len(first.shared_steps or ())
    context, first.is_followed = trail.set(first), True
    try:
        for call in candidates:
            if call.operation is not operation or call.error is not None or is_turn_over():
                break
            first.repeated_steps = 0
            try:
                response = operation.handler(caller, call.request)
            except Exception:  # the item raises it again as an ordinary call
                break
            if first.repeated_steps != steps or not is_unchanged():
                break
            call.response = response
            followers.append(call)
    finally:
        trail.reset(context)
    return followers
