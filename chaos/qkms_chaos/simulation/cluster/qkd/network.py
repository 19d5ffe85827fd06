"""The QKD network of a simulated cluster: one KME for each node, its faults, and what it really delivered."""

import asyncio
from collections.abc import Mapping, Sequence
from functools import partial

from qkms.pki.development import DevelopmentPki
from qkms_chaos.simulation.cluster.qkd.databases import Databases
from qkms_chaos.simulation.cluster.qkd.faults import QkdFaults
from qkms_chaos.simulation.cluster.qkd.frontend import Frontend
from qkms_chaos.simulation.cluster.qkd.node_client import NodeClient
from qkms_chaos.simulation.cluster.qkd.peer_transport import PeerTransport
from qkms_chaos.simulation.cluster.qkd.plan import (
    BLOCK_S,
    QkdPlan,
    build_network_file,
    build_section,
    draw_qkd_plan,
    name_kme,
)
from qkms_chaos.simulation.cluster.qkd.site import Site
from qkms_chaos.simulation.cluster.qkd.truth import Delivery, Truth
from qkms_chaos.simulation.cluster.qkd.wire import OPERATIONS, Wire
from qkms_chaos.simulation.cluster.runtime.runtime import Runtime
from qkms_node.config.qkd import QkdSection
from qkms_qkd.http.client import KmeHttpClient
from qkms_qkd.kme import assembly
from qkms_qkd.kme.link import quantum_link
from qkms_qkd.storage import open_database

__all__ = ["RARE_STATES", "RECOVERY_S", "Delivery", "QkdNetwork", "QkdPlan", "draw_qkd_plan"]

RARE_STATES = (
    "a KME's response to a collection is lost",
    "a KME is asked for a spent key",
    "a KME is killed during a request",
    "a KME delivers a key again",
)
RECOVERY_S = 45.0
"""How long after the last fault a node may still get no key: it believes an empty store for `zero_count.TRY_S`."""
HEARTBEAT_S = 5.0
"""Five times that of a real KME, because idle links take most of this layer's CPU time."""
_MAINTENANCE_S = 30.0


class QkdNetwork:
    """Create it within a run, before any node: from then on the links of nodes lead to these KMEs."""

    def __init__(self, runtime: Runtime, plan: QkdPlan, nodes: Sequence[str], pki: DevelopmentPki) -> None:
        self.plan = plan
        self._runtime = runtime
        self._nodes = nodes
        self._ca = pki.certificate_path
        self._file = build_network_file(plan, nodes)
        self._sites: dict[str, Site] = {}
        self._truth = Truth()
        self._wire = Wire(runtime, runtime.make_rng("kme wire"))
        self.faults = QkdFaults(runtime, self._wire, self._sites).by_name
        self.deliveries: Mapping[str, Delivery] = self._truth.deliveries
        """Every key that a KME has handed out, by the key id that nodes see."""
        frontend = Frontend(runtime, plan, self._wire, self._truth)
        runtime.substitute(KmeHttpClient, partial(NodeClient, frontend, self._sites))
        runtime.substitute(open_database, Databases().open)
        runtime.patch(quantum_link, "_IDLE_S", HEARTBEAT_S)
        runtime.patch(quantum_link, "_SILENCE_S", 2.5 * HEARTBEAT_S)
        runtime.patch(assembly, "_MAINTENANCE_S", _MAINTENANCE_S)

    async def start(self) -> None:
        """Starts the KMEs, and waits until their stores are full."""
        connect = partial(PeerTransport, self._wire, self._truth, self._sites)
        for node in self._nodes:
            kme = name_kme(node)
            self._sites[kme] = Site(self._runtime, node, self._file.settings(kme), connect)
        full = self._file.keys.max_stored
        while any(site.count_keys(peer) < full for site in self._sites.values() for peer in site.peers):  # noqa: ASYNC110
            await asyncio.sleep(BLOCK_S / 4)

    def section(self, node: str) -> QkdSection:
        """Returns [qkd] of this node's configuration."""
        return build_section(self.plan, node, len(self._nodes), self._ca)

    def lose_next_response(self, node: str, operation: str) -> None:
        """The KME of `node` acts on its next request of this kind (`wire.OPERATIONS`); the response is lost."""
        if operation not in OPERATIONS:
            raise ValueError(f"operation must be one of {', '.join(OPERATIONS)}, not {operation!r}")
        self._wire.doomed.append((self._sites[name_kme(node)], operation))

    def check(self) -> None:
        """Reports a breach if KMEs have used key material twice, or given the two ends different keys."""
        for violation in self._truth.violations:
            self._runtime.breach("qkd-key-once", violation)
