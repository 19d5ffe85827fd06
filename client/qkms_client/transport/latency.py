"""How long the cluster takes to answer, for each method: how slow an answer was, and when to ask another node.

Pure. The times are those of all nodes, so they follow a cluster that is busy everywhere, and a single slow node
stands out.
"""

from dataclasses import dataclass

from qkms_client.transport.methods import Method, Request, Response

WEIGHT = 0.05
"""Weight of the newest answer in the average."""

MAX_RISE = 2.0
"""An answer counts for at most this many times the average: otherwise those of a slow node would soon be usual."""

FAST_S = 0.05
"""Answers within this time are never slow."""

PATIENCE = 2.0
"""After this many times the longest time of late, another node is asked,"""
PATIENCE_S = 0.25
"""but never before this time,"""
MUTATION_PATIENCE_S = 1.0
"""or this one for mutations: an election takes about half of it, and delays them at every node."""

FADING = 0.99
"""What remains of the longest time after each further answer, so that it halves in 70."""


@dataclass
class _Times:
    usual: float
    longest: float


class Pace:
    """The times of each method, in seconds."""

    def __init__(self) -> None:
        self._times: dict[str, _Times] = {}

    def patience(self, method: Method[Request, Response]) -> float:
        """How long to wait for a node before asking another one; unlimited before the first answer."""
        times = self._times.get(method.path)
        if times is None:
            return float("inf")
        return max(MUTATION_PATIENCE_S if method.mutation else PATIENCE_S, PATIENCE * times.longest)

    def took(self, method: Method[Request, Response], seconds: float) -> float:
        """Records the time of an answer, and returns how many times the usual time it is."""
        times = self._times.setdefault(method.path, _Times(seconds, seconds))
        slowness = seconds / times.usual if seconds > FAST_S else 1.0
        times.usual += WEIGHT * (min(seconds, MAX_RISE * times.usual) - times.usual)
        times.longest = max(seconds, FADING * times.longest)
        return slowness
