"""The QKD network of a simulated cluster: the KMEs of each site, their faults, and what they really delivered."""

import asyncio
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import partial
from typing import Any

from qkms.pki.development import DevelopmentPki
from qkms_chaos.simulation.cluster.qkd.databases import Databases
from qkms_chaos.simulation.cluster.qkd.faults import QkdFaults
from qkms_chaos.simulation.cluster.qkd.frontend import Frontend
from qkms_chaos.simulation.cluster.qkd.key_log import Delivery, KeyLog
from qkms_chaos.simulation.cluster.qkd.node_client import GaugeClient, NodeClient
from qkms_chaos.simulation.cluster.qkd.peer_transport import PeerTransport
from qkms_chaos.simulation.cluster.qkd.plan import (
    BLOCK_S,
    PARTNERS_SITES,
    QkdPlan,
    build_network_files,
    build_section,
    build_url,
    draw_qkd_plan,
    list_kmes,
    list_node_kmes,
    name_kme,
    place_apart,
)
from qkms_chaos.simulation.cluster.qkd.site import DEAD, Condition, Site
from qkms_chaos.simulation.cluster.qkd.wire import OPERATIONS, Wire
from qkms_chaos.simulation.cluster.runtime.runtime import Runtime
from qkms_chaos.simulation.cluster.sites import Sites
from qkms_node.assembly import links as node_links
from qkms_node.config.qkd import QkdSection
from qkms_qkd.etsi014.client import Etsi014Link
from qkms_qkd.http.client import KmeHttpClient
from qkms_qkd.kme import assembly
from qkms_qkd.kme.faults import Faults
from qkms_qkd.kme.link import quantum_link
from qkms_qkd.link import Link
from qkms_qkd.links.factory import LinkSource
from qkms_qkd.skip.client import SkipLink
from qkms_qkd.storage import open_database
from qkms_qkd.telemetry.endpoint import EndpointClient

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
    """Create it within a run, before any node: from then on the links of nodes lead to these KMEs.

    `sites` may be the names of nodes, each of which is then a site. A place is the name of a node or of a site.
    """

    def __init__(self, runtime: Runtime, plan: QkdPlan, sites: Sites | Sequence[str], pki: DevelopmentPki) -> None:
        self.plan = plan
        self._runtime = runtime
        self._topology = sites if isinstance(sites, Sites) else place_apart(plan, sites)
        self._ca = pki.certificate_path
        self._databases = Databases()
        self._sites: dict[str, Site] = {}
        self._key_log = KeyLog()
        self._wire = Wire(runtime, runtime.make_rng("kme wire"))
        self._faults = QkdFaults(runtime, self._wire, self._topology, self._sites)
        self.faults = self._faults.by_name
        self.was_collected = self._key_log.was_collected
        self.deliveries: Mapping[str, Delivery] = self._key_log.deliveries
        """Every key that a KME has handed out, by the key id that nodes see."""
        frontend = Frontend(runtime, plan, self._wire, self._key_log)
        runtime.substitute(KmeHttpClient, partial(NodeClient, frontend, self._sites))
        runtime.substitute(EndpointClient, partial(GaugeClient, frontend, self._sites))
        runtime.substitute(open_database, self._databases.open)
        runtime.patch(quantum_link, "_IDLE_S", HEARTBEAT_S)
        runtime.patch(quantum_link, "_SILENCE_S", 2.5 * HEARTBEAT_S)
        runtime.patch(assembly, "_MAINTENANCE_S", _MAINTENANCE_S)
        runtime.patch(node_links, "LinkSource", _build_source)

    async def start(self) -> None:
        """Starts the KMEs, and waits until their stores are full, unless the links are slow."""
        connect = partial(PeerTransport, self._wire, self._key_log, self._sites)
        for rank in range(self.plan.kmes_per_site):
            for file in build_network_files(self.plan, self._topology, rank):
                for kme in file.names():
                    self._sites[kme] = Site(self._runtime, file.settings(kme), connect)
                    if self.plan.look_alike:
                        self._sites[kme].certificate = "0" * 64
        while not (self.plan.secret_bps or all(site.is_full for site in self._sites.values())):  # noqa: ASYNC110
            await asyncio.sleep(BLOCK_S / 4)

    async def start_partner(self) -> Link:
        """Starts the two KMEs of a partner's link, which have this network's quirks. Returns the partner's end."""
        connect = partial(PeerTransport, self._wire, self._key_log, self._sites)
        [file] = build_network_files(QkdPlan(extensions=self.plan.extensions), PARTNERS_SITES, 0)
        for kme in file.names():
            self._sites[kme] = Site(self._runtime, file.settings(kme), connect)
        while not all(self._sites[kme].is_full for kme in file.names()):  # noqa: ASYNC110
            await asyncio.sleep(BLOCK_S / 4)
        return self._open(name_kme(PARTNERS_SITES, "theirs"), "theirs", "ours")

    def lose_partners_next_response(self, operation: str) -> None:
        """Like `lose_next_response`, for the cluster's KME on the partner's link."""
        self._wire.doomed.append((self._sites[name_kme(PARTNERS_SITES, "ours")], operation))

    def hold_partners_link(self, condition: Condition) -> AbstractAsyncContextManager[None]:
        """Like `hold`, for the cluster's KME on the partner's link."""
        return self._faults.hold([(self._sites[name_kme(PARTNERS_SITES, "ours")], condition)])

    def section(self, node: str) -> QkdSection | None:
        """Returns [qkd] of this node's configuration; None if it has no KME."""
        return build_section(self.plan, self._topology, node, self._ca)

    def get_site(self, place: str, rank: int = 0, *, towards: str = "") -> Site:
        """Returns the KME at `place`, or with rank 1 its second. `towards`: needed if each link has its own."""
        site_of = self._topology.site_of
        return self._sites[
            name_kme(self._topology, site_of.get(place, place), site_of.get(towards, towards), rank)
        ]

    def hold(
        self, condition: Condition, *places: str, rank: int = 0, towards: str = ""
    ) -> AbstractAsyncContextManager[None]:
        """Puts the KMEs at `places` in a condition (see `site`, `wire` and `defects`) during the block."""
        if towards:
            return self._faults.hold(
                [(self.get_site(place, rank, towards=towards), condition) for place in places]
            )
        sites = [self._topology.site_of.get(place, place) for place in places]
        kmes = [kme for site in sites for kme in list_kmes(self._topology, site, rank)]
        return self._faults.hold([(self._sites[kme], condition) for kme in kmes])

    @asynccontextmanager
    async def cut(self, place: str, peer: str, *, drained: bool = False) -> AsyncIterator[None]:
        """Cuts the fibre between two places during the block. `drained`: its stored keys are gone too."""
        one, other = self._get_ends(place, peer)
        async with self._faults.hold([(one, ("cut", other.name)), (other, ("cut", one.name))]):
            if drained:
                one.discard_keys(other.name)
                other.discard_keys(one.name)
            yield

    def disturb(self, place: str, peer: str, **faults: Any) -> AbstractAsyncContextManager[None]:
        """Puts an eavesdropper or a misalignment on a link during the block. `faults`: fields of `Faults`."""
        return self._faults.disturb(*self._get_ends(place, peer), Faults(**faults))

    def _get_ends(self, place: str, peer: str) -> tuple[Site, Site]:
        return self.get_site(place, towards=peer), self.get_site(peer, towards=place)

    async def lose_disk(self, place: str, *, towards: str = "") -> None:
        """Kills the KME at `place`, and restarts it with an empty store."""
        async with self.hold(DEAD, place, towards=towards):
            self._databases.delete(self.get_site(place, towards=towards).folder)

    def open_link(self, node: str, peer: str) -> Link:
        """Opens a link as another program at the site of `node` would, which obeys none of a node's rules."""
        return self._open(self.get_site(node, towards=peer).name, node, peer)

    def _open(self, kme: str, node: str, peer: str) -> Link:
        unused = self._ca
        return (SkipLink if self.plan.protocol == "skip" else Etsi014Link)(
            kme_id=kme,
            url=build_url(kme, node),
            local_sae=node,
            peer_sae=peer,
            ca=unused,
            certificate=unused,
            private_key=unused,
            timeout_s=_PATIENT_S,
        )

    def lose_next_response(self, node: str, operation: str) -> None:
        """Each KME of `node` acts on its next request of this kind (`wire.OPERATIONS`); the response is lost."""
        if operation not in OPERATIONS:
            raise ValueError(f"operation must be one of {', '.join(OPERATIONS)}, not {operation!r}")
        self._wire.doomed += [(self._sites[kme], operation) for kme in list_node_kmes(self._topology, node)]

    def check(self) -> None:
        """Reports a breach if KMEs have used key material twice, or given the two ends different keys."""
        for violation in self._key_log.violations:
            self._runtime.breach("qkd-key-once", violation)


def _build_source(*, take_turns: bool | None, **fields: Any) -> LinkSource:
    """Lets a link begin to take turns after a timeout, as by default, although these KMEs have their own `ca`."""
    return LinkSource(take_turns=take_turns or None, **fields)
