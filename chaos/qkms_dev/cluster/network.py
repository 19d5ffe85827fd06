"""Addresses by which the members of a cluster reach each other.

Every ordered pair of members has its own address, so a proxy or a namespace can control each direction separately.
`Loopback` connects members directly.
"""

from collections.abc import Sequence
from typing import Protocol

from qkms_dev.cluster.layout import Layout

HOST = "127.0.0.1"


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

    def etsi014(self, caller: str, kme: str) -> str:
        """The address at which node `caller` reaches the KME."""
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
        return f"{self.host(target)}:{self._layout.site(target).raft_port}"

    def rpc(self, target: str) -> str:
        """See Network."""
        return f"{self.host(target)}:{self._layout.site(target).rpc_port}"

    def etsi014(self, caller: str, kme: str) -> str:
        """See Network."""
        return f"{self.host(kme)}:{self._layout.site(kme).etsi014_port}"

    def kme_link(self, caller: str, target: str) -> str:
        """See Network."""
        return f"{self.host(target)}:{self._layout.site(target).link_port}"
