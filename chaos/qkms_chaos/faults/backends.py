"""The backends of `FaultyNetwork`, by their name on the command line."""

from collections.abc import Callable

from qkms_chaos.faults.kinds import Fault
from qkms_chaos.faults.namespaces import NamespaceNetwork
from qkms_chaos.faults.network import FaultyNetwork
from qkms_chaos.faults.toxiproxy import ToxiproxyNetwork
from qkms_dev.cluster.layout import Layout

NETWORKS: dict[str, Callable[[Layout], FaultyNetwork]] = {
    ToxiproxyNetwork.kind: ToxiproxyNetwork,
    NamespaceNetwork.kind: NamespaceNetwork,
}
REFUSED: dict[str, tuple[type[Fault], ...]] = {
    ToxiproxyNetwork.kind: ToxiproxyNetwork.refuses,
    NamespaceNetwork.kind: NamespaceNetwork.refuses,
}
"""Faults that the network cannot make on any machine."""
