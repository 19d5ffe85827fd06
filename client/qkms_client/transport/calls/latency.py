"""Tracks the latency of each method: how slow a response was, and when to fail over to another node.

Pure. The times are those of all nodes, so they follow a cluster that is busy everywhere, and a single slow node
stands out.
"""

from dataclasses import dataclass

from google.protobuf.message import Message

from qkms_client.transport.methods import Method

WEIGHT = 0.05
"""Weight of the newest response in the average."""

MAX_RISE = 2.0
"""A response counts for at most this many times the average: otherwise those of a slow node would soon be
usual."""

FAST_S = 0.05
"""Responses within this time are never slow."""

FAILOVER_FACTOR = 2.0
"""After this many times the longest recent latency, another node is asked,"""
MIN_FAILOVER_S = 0.25
"""but never before this time,"""
MIN_MUTATION_FAILOVER_S = 1.0
"""or this one for mutations: an election takes about half of it, and delays them at every node."""

SLOW_S = 0.5
SLOW_IN_A_ROW = 3
"""After this many responses in a row that took over SLOW_S, whatever their method, the cluster counts as slow."""

DECAY = 0.99
"""The share of the longest latency that remains after each further response. It halves in 70 responses."""


@dataclass
class _Times:
    usual: float
    longest: float


class LatencyTracker:
    """The latencies of each method, in seconds."""

    def __init__(self) -> None:
        self._times: dict[str, _Times] = {}
        self._slow_in_a_row = 0

    @property
    def is_empty(self) -> bool:
        """Whether no call has been served yet."""
        return not self._times

    @property
    def is_slow(self) -> bool:
        """Whether every recent response was slow, as when all nodes have slow disks."""
        return self._slow_in_a_row >= SLOW_IN_A_ROW

    def failover_timeout[Request: Message, Response: Message](self, method: Method[Request, Response]) -> float:
        """How long to wait for a node before asking another one; unlimited before the first response."""
        times = self._times.get(method.path)
        if times is None:
            return float("inf")
        return max(MIN_MUTATION_FAILOVER_S if method.mutation else MIN_FAILOVER_S, FAILOVER_FACTOR * times.longest)

    def record[Request: Message, Response: Message](
        self, method: Method[Request, Response], seconds: float
    ) -> float:
        """Records the time of a response, and returns how many times the usual time it is."""
        times = self._times.setdefault(method.path, _Times(seconds, seconds))
        slowness = seconds / times.usual if seconds > FAST_S else 1.0
        times.usual += WEIGHT * (min(seconds, MAX_RISE * times.usual) - times.usual)
        times.longest = max(seconds, DECAY * times.longest)
        self._slow_in_a_row = self._slow_in_a_row + 1 if seconds > SLOW_S else 0
        return slowness
