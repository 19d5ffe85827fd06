"""The interface of networks with faults, implemented with Toxiproxy and with namespaces.

A fault applies to ordered pairs of members: traffic from the first does not reach the second, or reaches it late.
Members are nodes, KMEs, and CLIENTS, which stands for all callers of a node. A fault on a pair replaces the
previous one; `heal` removes all. The backends differ in how connections survive a cut: Toxiproxy closes them on
healing, while in namespaces they continue if TCP allows it.
"""

from collections.abc import Iterable
from itertools import permutations
from types import TracebackType
from typing import Protocol, Self

from qkms_dev.cluster.layout import Layout
from qkms_dev.cluster.network import Network

CLIENTS = "clients"
Pair = tuple[str, str]


class Unsupported(Exception):
    """This machine or this backend cannot do that; the message gives the reason."""

    code = "UNSUPPORTED"


class FaultyNetwork(Network, Protocol):
    """A context manager for a network with faults. All methods raise Unsupported for faults they cannot make."""

    kind: str
    """The name on the command line."""

    def cut(self, pairs: Iterable[Pair]) -> None:
        """Silently drops all traffic."""
        ...

    def slow(self, pairs: Iterable[Pair], delay_ms: int, jitter_ms: int = 0) -> None:
        """Delays all traffic by `delay_ms`, plus or minus the jitter."""
        ...

    def limit(self, pairs: Iterable[Pair], kib_per_s: int) -> None:
        """Limits the bandwidth."""
        ...

    def reset(self, pairs: Iterable[Pair]) -> None:
        """Resets the current connections; new ones work."""
        ...

    def heal(self) -> None:
        """Removes all faults."""
        ...

    def __enter__(self) -> Self: ...
    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None: ...


def pairs_of(layout: Layout) -> tuple[Pair, ...]:
    """All pairs in which the first member dials the second."""
    return (
        *permutations(layout.node_ports, 2),
        *((node, kme) for node in layout.node_ports for kme in layout.kmes_of(node)),
        *(pair for link in layout.topology.fibres for pair in between(link.kmes, link.kmes[:1])),
        *((CLIENTS, node) for node in layout.node_ports),
    )


def between(one: Iterable[str], other: Iterable[str]) -> list[Pair]:
    """The pairs between two groups, in both directions."""
    first = list(one)
    second = list(other)
    return [pair for a in first for b in second if a != b for pair in ((a, b), (b, a))]
