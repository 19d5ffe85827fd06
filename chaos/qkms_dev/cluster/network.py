"""Addresses by which the members of a cluster reach each other.

Every ordered pair of members has its own address, so a proxy or a namespace can control each direction separately.
`Loopback` connects members directly.
"""

from collections.abc import Sequence
from typing import Protocol

from qkms_dev.cluster.layout import Layout
from qkms_dev.cluster.topology import HOST as HOST


class Network(Protocol):
    """The host:port of each target as its caller dials it, and the place where members run."""

    def host(self, member: str) -> str:
        """The listening address of a node or KME."""
        ...

    def inside(self, member: str, command: Sequence[str]) -> list[str]:
        """Adapts a node's or KME's command to the place where it runs."""
        ...

    def raft(self, caller: str, target: str) -> str:
        """The address at which node `caller` reaches the Raft listener of node `target`."""
        ...

    def rpc(self, target: str) -> str:
        """The address at which clients reach node `target`."""
        ...

    def crypto_host(self, node: str) -> str:
        """The listening address of a node's crypto port; empty if clients would bypass a proxy through it."""
        ...

    def etsi014(self, caller: str, kme: str) -> str:
        """The address at which node `caller` reaches the KME, by the protocol of that KME."""
        ...

    def kme_link(self, caller: str, target: str) -> str:
        """The address at which KME `caller` reaches KME `target`."""
        ...


class Loopback:
    """Members dial each other's listeners directly."""

    def __init__(self, layout: Layout) -> None:
        self._layout = layout

    def host(self, member: str) -> str:
        """See Network."""
        return HOST

    def inside(self, member: str, command: Sequence[str]) -> list[str]:
        """See Network."""
        return list(command)

    def raft(self, caller: str, target: str) -> str:
        """See Network."""
        return f"{self.host(target)}:{self._layout.node_ports[target].raft}"

    def rpc(self, target: str) -> str:
        """See Network."""
        return f"{self.host(target)}:{self._layout.node_ports[target].rpc}"

    def crypto_host(self, node: str) -> str:
        """See Network."""
        return self.host(node) if self.rpc(node) == Loopback.rpc(self, node) else ""

    def etsi014(self, caller: str, kme: str) -> str:
        """See Network."""
        ports = self._layout.kme_ports[kme]
        skip = self._layout.topology.get_kme(kme).protocol == "skip"
        return f"{self.host(kme)}:{ports.skip if skip else ports.etsi014}"

    def kme_link(self, caller: str, target: str) -> str:
        """See Network."""
        return f"{self.host(target)}:{self._layout.kme_ports[target].link}"
