"""Pairs of encryptors in two sites, and a thief who later gets everything except the keys of their traffic.

Checks the invariants `fresh-keys-agree` and `fresh-keys-erased`. The encryptors call the nodes' operations without
HTTP.
"""

import asyncio
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

from msgspec.structs import replace

from qkms_chaos.simulation.cluster.cluster import Cluster
from qkms_chaos.simulation.cluster.configuration import OPERATOR
from qkms_chaos.simulation.cluster.host import Host
from qkms_chaos.simulation.cluster.plan import Plan
from qkms_chaos.simulation.cluster.qkd.plan import list_kmes
from qkms_chaos.simulation.cluster.runtime.process import Process
from qkms_node.api.caller import Caller
from qkms_node.api.handlers.sae import Collect, Draw
from qkms_node.config.node import Config
from qkms_node.config.qkd import NorthboundSection
from qkms_node.keys.errors import WrapRejected
from qkms_node.keys.hierarchy.sae_key import SaeKeyBinding, ShareBinding, unwrap_sae_key, unwrap_share
from qkms_node.keys.secret import KeyEncryptionKey, QkdSecret
from qkms_node.ledger.commands import AnyCommand, DrawSaeKeys, Outcome
from qkms_node.ledger.sessions.records import SaeKeyRecord, ShareRecord
from qkms_node.ledger.state import State
from qkms_node.service.encryptors.collector import LAST_RETRY_S
from qkms_node.service.sites.notes import EXPIRES_S
from qkms_qkd.errors import LinkError
from qkms_qkd.serving.supply import DeliveredKeys, Demand

CALL_S = 15.0
HANG_NOTICED_S = EXPIRES_S + 1


def serve_encryptors(plan: Plan, config: Config) -> Config:
    """Gives a node encryptors `enc-SITE/...` for each name that a site can have: declared, or after its KME."""
    sites = plan.topology
    names = {*sites.site_of, *sites.names, *(kme for site in sites.names for kme in list_kmes(sites, site))}
    section = NorthboundSection(saes=("enc-*",), sites={name: (f"enc-{name}/*",) for name in sorted(names)})
    return config if config.me.witness else replace(config, northbound=section)


@dataclass
class _Key:
    """A key that its master has got. `kek`: of its root, which the thief has too."""

    value: bytes = field(repr=False)
    kek: bytes = field(repr=False)
    is_delivered: bool = False


class Encryptors:
    """Create it before the first draw."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._keys: dict[str, _Key] = {}
        self._logged: dict[str, SaeKeyRecord] = {}  # as the journals keep them
        self.hung: dict[str, Process] = {}
        """The processes that have been stopped for so long that the other nodes must know."""
        cluster.truth.listeners.append(self._note)

    def name(self, host: Host, number: int = 0) -> str:
        """The SAE id of an encryptor in the site in which a running node finds itself."""
        assert host.node is not None
        with host.node.base.store.view() as state:
            site = host.node.base.members.topology(state).site_of.get(host.name, host.name)
        return f"enc-{site}/{number}"

    async def draw(self, host: Host, master: str, *slaves: str, number: int = 1) -> DeliveredKeys:
        """Raises QkmsError, or TimeoutError if the node does not respond."""

        async def draw() -> DeliveredKeys:
            hung = dict(self.hung)
            node = host.node  # a node that is being stopped still finishes its calls, but has left its host
            drawn = await self._call(host, "etsi014_draw", Draw(master, Demand(slaves, number, 256)))
            assert node is not None
            for each in drawn.keys:
                root = self._cluster.truth.roots[(each.extension or {})["root_epoch"]]
                self._keys[each.key.key_id] = _Key(each.key.key, bytes(node.base.roots.kek(root).reveal()))
                self._check_shares(each.key.key_id, hung)
            return drawn

        return await _run_at(host, draw())

    def _check_shares(self, key_id: str, hung: dict[str, Process]) -> None:
        fresh = self._logged[key_id].fresh
        for share in fresh.shares if fresh else ():
            process = hung.get(share.node_id)
            if process is not None and process.paused and process is self._cluster.hosts[share.node_id].process:
                problem = f"saeKeys/{key_id} has a share for {share.node_id}, which hangs and cannot take its key"
                self._cluster.runtime.breach("fresh-keys-erased", problem)

    async def collect(self, host: Host, master: str, slave: str, key_id: str) -> DeliveredKeys:
        """Raises like `draw`."""
        collected = await _run_at(host, self._call(host, "etsi014_collect", Collect(master, slave, [key_id])))
        known = self._keys[key_id]
        runtime = self._cluster.runtime
        if known.is_delivered or collected.keys[0].key.key != known.value:
            runtime.breach("fresh-keys-agree", f"{host.name} delivers saeKeys/{key_id} again, or another key")
        known.is_delivered = True
        if self._logged[key_id].fresh:
            runtime.reach("a fresh key is delivered")
        return collected

    async def steal(self) -> None:
        """Tries to open each delivered fresh key with its root, the journals, and what the KMEs still hold.

        It spares the QKD keys that no node can take any more: an end of their link, or their record, is gone.
        """
        qkd = self._cluster.qkd
        fresh = [self._logged[name] for name, key in self._keys.items() if key.is_delivered]
        shares = [(record, share) for record in fresh if record.fresh for share in record.fresh.shares]

        def list_left() -> list[tuple[SaeKeyRecord, ShareRecord]]:
            assert qkd is not None
            return [each for each in shares if not qkd.was_collected(each[1].qkd_key_id) and self._is_owed(*each)]

        if shares:
            await self._cluster.wait_until(lambda: not list_left(), 2 * LAST_RETRY_S)
            for record, share in list_left():
                with suppress(LinkError, WrapRejected):
                    if await self._open(record, share) == self._keys[record.key_id].value:
                        problem = f"the KME of {share.node_id} still has the QKD key of saeKeys/{record.key_id}"
                        self._cluster.runtime.breach("fresh-keys-erased", problem)

    async def _open(self, record: SaeKeyRecord, share: ShareRecord) -> bytes:
        assert self._cluster.qkd is not None
        assert record.fresh
        [stolen] = await self._cluster.qkd.open_link(share.node_id, record.fresh.drawer).collect(
            [share.qkd_key_id]
        )
        bound = ShareBinding(record.key_id, share.qkd_key_id, record.fresh.drawer, share.node_id)
        secret = unwrap_share(QkdSecret(stolen.key), share.wrapped, bound)
        parties = SaeKeyBinding(record.key_id, record.master, record.slaves, record.epoch)
        return unwrap_sae_key(KeyEncryptionKey(self._keys[record.key_id].kek), record.sealed, parties, secret)

    def _is_owed(self, record: SaeKeyRecord, share: ShareRecord) -> bool:
        node = self._cluster.hosts[share.node_id].node
        if node is None or not record.fresh or share.node_id not in self._cluster.truth.members:
            return False
        with node.base.store.view() as state:
            return record.key_id in state.sae_keys and record.fresh.drawer in node.base.links.peers

    async def _call(self, host: Host, operation: str, request: object) -> DeliveredKeys:
        if host.node is None or (api := host.node._listeners.api).sae is None:
            raise TimeoutError
        delivered: DeliveredKeys = await api.pipeline.call(
            Caller("etsi014", OPERATOR.uri), getattr(api.sae, operation), request
        )
        return delivered

    def _note(self, command: AnyCommand, outcome: Outcome, state: State) -> None:
        if isinstance(command, DrawSaeKeys) and outcome.changed:
            self._logged |= {new.key_id: state.sae_keys[new.key_id] for new in command.new_keys}


async def _run_at(host: Host, work: Any) -> DeliveredKeys:
    """Runs `work` in a node's process. Raises TimeoutError if the node is down or does not finish in time.

    The time limit is needed because the task of a process that dies never ends.
    """
    if host.process is None:
        work.close()
        raise TimeoutError
    task: asyncio.Task[DeliveredKeys] = host.process.spawn(work)
    task.add_done_callback(lambda done: done.cancelled() or done.exception())
    if not (await asyncio.wait([task], timeout=CALL_S))[0]:
        raise TimeoutError
    return task.result()
