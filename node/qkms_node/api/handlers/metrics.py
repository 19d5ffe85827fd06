"""The operation behind `metrics.tls_listen`."""

from qkms_node.access.guard import Guard
from qkms_node.api.caller import Caller
from qkms_node.api.operations import Audited, Handlers, read


class MetricsHandlers(Handlers):
    """Only refusals are audited: an operator must see the metrics of a node whose audit fails."""

    def __init__(self, guard: Guard) -> None:
        self._guard = guard

    @read("metrics.read", name="metrics/read", urgent=True, audited=Audited.REFUSALS)
    def admit(self, caller: Caller, request: None) -> None:
        """Raises QkmsError unless the caller may read metrics and health."""
        self._guard.require(caller.principal, "metrics.read")
