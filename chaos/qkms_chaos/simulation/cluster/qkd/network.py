"""The QKD network of a simulated cluster: the KMEs of each node, their faults, and what they really delivered."""

import asyncio
from collections.abc import Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from functools import partial
from typing import Any

from qkms.pki.development import DevelopmentPki
from qkms_chaos.simulation.cluster.qkd.databases import Databases
from qkms_chaos.simulation.cluster.qkd.faults import QkdFaults
from qkms_chaos.simulation.cluster.qkd.frontend import Frontend
from qkms_chaos.simulation.cluster.qkd.key_log import Delivery, KeyLog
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
from qkms_chaos.simulation.cluster.qkd.site import DEAD, Condition, Site
from qkms_chaos.simulation.cluster.qkd.wire import OPERATIONS, Wire
from qkms_chaos.simulation.cluster.runtime.runtime import Runtime
from qkms_node.config.qkd import QkdSection
from qkms_qkd.etsi014.client import Etsi014Link
from qkms_qkd.http.client import KmeHttpClient
from qkms_qkd.kme import assembly
from qkms_qkd.kme.faults import Faults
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
_PATIENT_S = 60.0


class QkdNetwork:
    """Create it within a run, before any node: from then on the links of nodes lead to these KMEs."""

    def __init__(self, runtime: Runtime, plan: QkdPlan, nodes: Sequence[str], pki: DevelopmentPki) -> None:
        self.plan = plan
        self._runtime = runtime
        self._nodes = nodes
        self._ca = pki.certificate_path
        self._databases = Databases()
        self._sites: dict[str, Site] = {}
        self._key_log = KeyLog()
        self._wire = Wire(runtime, runtime.make_rng("kme wire"))
        self._faults = QkdFaults(runtime, self._wire, self._sites)
        self.faults = self._faults.by_name
        self.deliveries: Mapping[str, Delivery] = self._key_log.deliveries
        """Every key that a KME has handed out, by the key id that nodes see."""
        frontend = Frontend(runtime, plan, self._wire, self._key_log)
        runtime.substitute(KmeHttpClient, partial(NodeClient, frontend, self._sites))
        runtime.substitute(open_database, self._databases.open)
        runtime.patch(quantum_link, "_IDLE_S", HEARTBEAT_S)
        runtime.patch(quantum_link, "_SILENCE_S", 2.5 * HEARTBEAT_S)
        runtime.patch(assembly, "_MAINTENANCE_S", _MAINTENANCE_S)

    async def start(self) -> None:
        """Starts the KMEs, and waits until their stores are full."""
        connect = partial(PeerTransport, self._wire, self._key_log, self._sites)
        for rank in range(self.plan.kmes_per_site):
            file = build_network_file(self.plan, self._nodes, rank)
            for node in self._nodes:
                kme = name_kme(node, rank)
                self._sites[kme] = Site(self._runtime, node, file.settings(kme), connect)
        full = file.keys.max_stored
        while any(site.count_keys(peer) < full for site in self._sites.values() for peer in site.peers):  # noqa: ASYNC110
            await asyncio.sleep(BLOCK_S / 4)

    def section(self, node: str) -> QkdSection:
        """Returns [qkd] of this node's configuration."""
        return build_section(self.plan, node, len(self._nodes), self._ca)

    def get_site(self, node: str, rank: int = 0) -> Site:
        """Returns the KME of `node`, or with rank 1 its second."""
        return self._sites[name_kme(node, rank)]

    def hold(self, condition: Condition, *nodes: str, rank: int = 0) -> AbstractAsyncContextManager[None]:
        """Puts the KMEs of `nodes` in a condition (see `site`, `wire` and `defects`) during the block."""
        return self._faults.hold([(self.get_site(node, rank), condition) for node in nodes])

    def cut(self, node: str, peer: str) -> AbstractAsyncContextManager[None]:
        """Cuts the fibre between two sites during the block."""
        one, other = self.get_site(node), self.get_site(peer)
        return self._faults.hold([(one, ("cut", other.name)), (other, ("cut", one.name))])

    def disturb(self, node: str, peer: str, **faults: Any) -> AbstractAsyncContextManager[None]:
        """Puts an eavesdropper or a misalignment on a link during the block. `faults`: fields of `Faults`."""
        return self._faults.disturb(self.get_site(node), self.get_site(peer), Faults(**faults))

    async def lose_disk(self, node: str) -> None:
        """Kills the KME of `node`, and restarts it with an empty store."""
        async with self.hold(DEAD, node):
            self._databases.delete(self.get_site(node).folder)

    def open_link(self, node: str, peer: str) -> Etsi014Link:
        """Opens a link as another program at the site of `node` would, which obeys none of a node's rules."""
        kme, unused = name_kme(node), self._ca
        return Etsi014Link(
            kme_id=kme,
            url=f"https://{kme}",
            local_sae=node,
            peer_sae=peer,
            ca=unused,
            certificate=unused,
            private_key=unused,
            timeout_s=_PATIENT_S,
        )

    def lose_next_response(self, node: str, operation: str) -> None:
        """The KME of `node` acts on its next request of this kind (`wire.OPERATIONS`); the response is lost."""
        if operation not in OPERATIONS:
            raise ValueError(f"operation must be one of {', '.join(OPERATIONS)}, not {operation!r}")
        self._wire.doomed.append((self.get_site(node), operation))

    def check(self) -> None:
        """Reports a breach if KMEs have used key material twice, or given the two ends different keys."""
        for violation in self._key_log.violations:
            self._runtime.breach("qkd-key-once", violation)
