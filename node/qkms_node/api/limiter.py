"""Shares a node's concurrent calls, watches, memory and event loop between principals, across all listeners."""

from qkms_node.api.intake import Intake
from qkms_node.api.turns import Turns
from qkms_node.errors import QkmsError

RETRY_AFTER_S = 1.0
URGENT_CALLS = 256
URGENT_CALLS_OF_ONE = 8
MIB = 1 << 20


class Budget:
    """A budget of `limit` units, of which one principal may use `share`. Errors call the units `unit`."""

    def __init__(self, limit: int, share: int, unit: str) -> None:
        self._limit = limit
        self._share = max(1, share)
        self._unit = unit
        self._of: dict[str, int] = {}
        self.used = 0
        self.intake = Intake(share // 4)
        """Where large requests wait before they `take`. The rest is for their calls, and those that wait."""

    def take(self, principal: str, amount: int = 1) -> None:
        """Raises QkmsError RESOURCE_EXHAUSTED, and takes nothing, if the amount does not fit."""
        own = self._of.get(principal, 0) + amount
        if own > self._share:
            raise _exhausted(f"{principal} has reached its limit of {self._share:,} {self._unit} at this node")
        if self.used + amount > self._limit:
            raise _exhausted(f"this node has reached its limit of {self._limit:,} {self._unit}")
        self._of[principal] = own
        self.used += amount

    def is_half_free(self, principal: str) -> bool:
        """Whether half of the budget is free, and half of the principal's share."""
        return self.used <= self._limit // 2 and self._of.get(principal, 0) <= self._share // 2

    def add(self, principal: str, amount: int) -> None:
        """Counts what is in use already, even beyond the limits; a negative amount gives it back."""
        self.used += amount
        if own := self._of.get(principal, 0) + amount:
            self._of[principal] = own
        else:
            self._of.pop(principal, None)


class Limiter:
    """The budgets of a node."""

    def __init__(self, max_calls: int, max_watches: int, max_buffered_mib: int) -> None:
        self.calls = Budget(max_calls, max_calls * 3 // 4, "concurrent calls")
        self.watches = Budget(max_watches, max_watches * 3 // 4, "watches")
        self.urgent_calls = Budget(URGENT_CALLS, URGENT_CALLS_OF_ONE, "concurrent urgent calls")
        """For urgent operations that do not fit otherwise. These need no bytes."""
        self.bytes = Budget(max_buffered_mib * MIB, max_buffered_mib * MIB // 4, "bytes of requests and responses")
        """Frontends count unfinished requests and unread responses here, and the pipeline calls in progress."""
        self.turns = Turns()


def _exhausted(why: str) -> QkmsError:
    message = f"{why}; wait for some to end, or use another node"
    return QkmsError("RESOURCE_EXHAUSTED", message, retry_after_s=RETRY_AFTER_S)
