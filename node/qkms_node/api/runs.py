"""Runs: adjacent items of a batch that one admission serves.

The first item of each kind is an ordinary call, and then leads. Later items pass through the same handler, so each
field is checked as usual, but they get a leader's decision and key version (`service.work.sharing`), and copies of
its audit record. An item that needs anything else, such as another decision, a wait or an error, has had no
effect, and starts again as an ordinary call.
"""

from collections.abc import Callable
from typing import Any

from qkms_node.api.batch import Batch
from qkms_node.api.call import Call
from qkms_node.api.operations import Operation
from qkms_node.audit.trail import trail
from qkms_node.service.work.sharing import Follower, Step


class Leaders:
    """The calls of a batch that later items may follow. Drop it when the batch suspends.

    `is_valid`: whether the ledger is still as it was before the first of them.
    """

    def __init__(self, is_valid: Callable[[], bool]) -> None:
        self.is_valid = is_valid
        self._starts: dict[Operation[Any, Any], Step] = {}
        self._follower = Follower()

    def offer(self, call: Call[Any, Any]) -> None:
        """Keeps a call that has succeeded by shared steps alone. Under a rate limit, each item takes a token."""
        if call.shared_steps and call.task is None and call.error is None and not call.charged:
            self._starts.setdefault(call.operation, Step()).add(call.shared_steps).leader = call
        call.shared_steps = None

    def follow(self, batch: Batch, start: int, is_turn_over: Callable[[], bool]) -> list[Call[Any, Any]]:
        """Answers the items from `start` on, until one has no leader. Returns a finished call for each run."""
        runs: list[Call[Any, Any]] = []
        follower = self._follower
        latest = None
        followers = []
        context = trail.set(follower)
        try:
            for position in range(start, len(batch.items)):
                operation, request, error = batch.items[position]
                if operation not in self._starts or error is not None or is_turn_over():
                    break
                follower.step = self._starts[operation]
                try:
                    response = operation.handler(batch.caller, request)
                except Exception:  # the item raises it again as an ordinary call
                    break
                if (leader := follower.step.leader) is None or not self.is_valid():
                    break
                if leader is latest:
                    followers.append(request)
                    batch.results[position] = response
                else:
                    latest = leader
                    followers = []
                    runs.append(leader.repeat(position, request, response, followers))
        finally:
            trail.reset(context)
        return runs
