"""Assembles a KME from its settings: stores, links, relaying and delivery. `process` adds TLS and listeners."""

import asyncio
from collections.abc import Mapping
from typing import TYPE_CHECKING

from qkms_qkd.kme.api.admin import AdminApi
from qkms_qkd.kme.api.peer import LinkApi
from qkms_qkd.kme.config.settings import Settings
from qkms_qkd.kme.delivery.direct_keys import DirectKeys
from qkms_qkd.kme.delivery.faulty_supply import FaultSwitches, FaultySupply
from qkms_qkd.kme.delivery.supply import Delivery
from qkms_qkd.kme.delivery.uncollected_keys import UncollectedKeys
from qkms_qkd.kme.link.channel import Channel, Transport
from qkms_qkd.kme.link.quantum_link import QuantumLink
from qkms_qkd.kme.network.forwarder import Forwarder
from qkms_qkd.kme.network.pads import PadStore
from qkms_qkd.kme.network.shares import ShareStore
from qkms_qkd.kme.store.database import Database
from qkms_qkd.kme.store.link_store import LinkStore
from qkms_qkd.kme.store.pool import Pool
from qkms_qkd.kme.store.sharing import Sharing
from qkms_qkd.kme.store.worker import Worker

if TYPE_CHECKING:
    from qkms_qkd.kme.network.relaying import Relaying

_MAINTENANCE_S = 1.0


class Kme:
    """The components of one KME. Its owner runs `maintain` and each of the `links`.

    `worker` must not have run a call yet. `transports` has the transport to each peer KME, by the peer's id.
    """

    def __init__(
        self, settings: Settings, database: Database, worker: Worker, transports: Mapping[str, Transport]
    ) -> None:
        self._worker = worker
        self.switches = FaultSwitches(database, worker)
        self.links = {
            link.peer: QuantumLink(
                settings.kme.id,
                link,
                settings.keys,
                LinkStore(database, link.peer),
                worker,
                Channel(transports[link.peer]),
            )
            for link in settings.links
        }
        pool = Pool(database)
        sharing = Sharing(settings.quotas)
        pads = PadStore(database, pool)
        shares = ShareStore(database, pads)
        forwarder = Forwarder(settings, pool, pads, shares, worker, self.links, sharing)
        relaying = _build_relaying(settings, forwarder, shares, worker)
        direct = DirectKeys(pool, worker, sharing, settings.keys.size_bits)
        uncollected = UncollectedKeys(database, pool, shares)
        self.delivery = Delivery(settings, worker, self.links, direct, relaying, uncollected)
        self.supply = FaultySupply(self.delivery, self.switches, settings.keys.extensions)
        self.admin_api = AdminApi(settings, direct, self.links, self.switches)
        self.link_api = LinkApi(settings, self.delivery, direct, forwarder, self.links)

    async def maintain(self) -> None:
        """Expires uncollected keys and scrubs the database, until cancelled."""
        while True:
            await self.delivery.expire()
            await self._worker.scrub()
            await asyncio.sleep(_MAINTENANCE_S)


def _build_relaying(
    settings: Settings, forwarder: Forwarder, shares: ShareStore, worker: Worker
) -> Relaying | None:
    if settings.network is None:
        return None
    # Imports networkx, which takes as long as all other imports together.
    from qkms_qkd.kme.network.relaying import Relaying

    return Relaying(settings, settings.network, forwarder, shares, worker)
