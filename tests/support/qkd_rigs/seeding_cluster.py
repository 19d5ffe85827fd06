"""The root services of three nodes that share one ledger, one clock and an in-memory QKD network."""

import asyncio
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from pathlib import Path

import msgspec

from ledgers.ledger_world import request
from qkd_rigs.memory_fibre import Fibre
from qkms_node.access.guard import Guard
from qkms_node.config.node import Config
from qkms_node.config.qkd import QkdSection, RootSection
from qkms_node.config.sections import (
    AccessSection,
    ClusterSection,
    Member,
    NodeSection,
    RaftSection,
    RpcSection,
    Rule,
    SealSection,
    TlsSection,
)
from qkms_node.consensus.memory_replica import LocalReplica
from qkms_node.consensus.model.replica import ReplicaStatus
from qkms_node.ledger.commands import RequestRoot
from qkms_node.ledger.roots.records import RootRecord
from qkms_node.service.cluster.members import Members
from qkms_node.service.ledger.proposer import Proposer
from qkms_node.service.ledger.store import LedgerStore
from qkms_node.service.qkd.links import Links
from qkms_node.service.root_epochs.recovery import Recovery
from qkms_node.service.root_epochs.redistribution import Redistribution
from qkms_node.service.root_epochs.rewrapper import Rewrapper
from qkms_node.service.root_epochs.seed_keys import SeedKeys
from qkms_node.service.root_epochs.seeder import Seeder
from qkms_node.service.root_epochs.survey import Survey
from qkms_node.service.root_epochs.voter import Voter
from qkms_node.service.root_store.roots import RootStore
from qkms_node.service.root_store.seals.factory import SealFactory
from qkms_node.service.sites.attachment import Attachment
from qkms_node.service.sites.notes import Notes
from qkms_node.service.sites.reports import Reports
from qkms_qkd.admission import AdmissionRules

ANYTHING = Rule(principals=("*",), actions=("*",), keys=("*",))
NODES = ("node-1", "node-2", "node-3")


class SeedingSite:
    """One node's voter and seeder, using the shared ledger."""

    def __init__(self, cluster: SeedingCluster, node_id: str) -> None:
        config = cluster.config(node_id)
        links = {n: cluster.fibre.link(node_id, n) for n in NODES if n != node_id}
        factory = SealFactory(config.seal, "test", node_id)
        self.roots = RootStore(config.node.data_dir, factory, "test", node_id)
        self.links = Links(f"kme-of-{node_id}", links, AdmissionRules(allow_relays=True), poll_s=60)
        proposer = Proposer(cluster.replica, 1.0)
        store = cluster.store
        members = Members(config)
        notes = Notes(cluster.replica)

        def now_s():
            return cluster.now_ms / 1000

        def now_ms():
            return cluster.now_ms

        self.survey = Survey(
            node_id, members, store, cluster, Reports(node_id, notes, self.roots, self.links, now_ms)
        )
        self.voter = Voter(config, store, self.roots, self.links, notes, proposer, now_s)
        self.redistribution = Redistribution(config, store, self.roots, self.links, notes, proposer, now_s)
        keys = SeedKeys(config.root, store, self.links, self.survey, self.redistribution, proposer, now_ms)
        policy = Attachment(config, members, store, self.links, proposer).get_settings
        self.seeder = Seeder(
            config, store, self.roots, self.survey, keys, self.redistribution, proposer, policy, now_ms, now_ms
        )
        self.recovery = Recovery(config, Guard((ANYTHING,)), store, self.roots, proposer)
        self.rewrapper = Rewrapper(store, self.roots, self.survey, proposer, now_ms)


class SeedingCluster:
    """Three sites with one ledger and one clock."""

    def __init__(
        self, folder: Path, policy: str = "require_qkd", seal_mode: str = "keyfile", rotation_period_ms: int = 0
    ) -> None:
        self.root_settings: dict[str, object] = {}
        self.folder = folder
        self.policy = policy
        self.seal_mode = seal_mode
        self.rotation_period_ms = rotation_period_ms
        self.fibre = Fibre()
        self.now_ms = 1_000_000
        self.proposals = 0
        self.leader = "node-1"
        self.connected = frozenset(NODES)
        self.store = LedgerStore(asyncio.get_running_loop())
        self.replica = LocalReplica("node-1", self)
        self.sites = {n: SeedingSite(self, n) for n in NODES}
        self.index = 0

    def apply(self, index: int, time_ms: int, command: bytes) -> bytes:
        self.proposals += 1
        return self.store.apply(index, self.now_ms, command)

    def status(self) -> ReplicaStatus:
        return replace(self.replica.status(), leader_id=self.leader, connected=self.connected)

    def snapshot(self) -> list[bytes]:
        return list(self.store.snapshot())

    def restore(self, chunks: object) -> Callable[[], Iterable[object]]:
        raise AssertionError

    def config(self, node_id: str) -> Config:
        members = tuple(Member(id=n, raft_address="h:1", rpc_address="h:2", sae_id=n) for n in NODES)
        data = self.folder / node_id
        data.mkdir(exist_ok=True)
        return Config(
            node=NodeSection(id=node_id, data_dir=data),
            cluster=ClusterSection(id="test", members=members),
            raft=RaftSection(listen="h:1"),
            rpc=RpcSection(listen="h:2"),
            tls=TlsSection(ca=data, certificate=data, private_key=data),
            seal=self.seal(data),
            qkd=QkdSection(kme_id=f"kme-of-{node_id}", kme_url="https://h:3"),
            root=msgspec.convert(
                {"policy": self.policy, "rotation_period_ms": self.rotation_period_ms, **self.root_settings},
                RootSection,
            ),
            access=AccessSection(),
        )

    def seal(self, data: Path) -> SealSection:
        secret = data / "passphrase"
        if self.seal_mode == "passphrase":
            secret.write_bytes(b"passphrase of " + data.name.encode())
            secret.chmod(0o600)
        return SealSection(
            mode=self.seal_mode,
            key_file=data / "seal.key",
            secret_file=secret,
            argon2_memory_kib=8192,
            argon2_passes=1,
        )

    def set_root(self, **settings: object) -> None:
        """Overrides settings of [root] at every site."""
        self.root_settings = settings
        self.restart(*NODES)

    async def turn(self, leader: str = "node-1", only: Sequence[str] = NODES, passing_ms: int = 2_000) -> None:
        """Runs one maintenance pass at each site and advances the clock."""
        self.leader = leader
        self.connected = frozenset(only)
        for name in only:
            await self.sites[name].links.poll()
            await self.sites[name].voter.erase_ended()
            await self.sites[name].voter.register()
            await self.sites[name].voter.catch_up()
        self.now_ms += passing_ms
        for name in only:
            site = self.sites[name]
            await site.recovery.step(site.survey.take())
            await site.redistribution.redistribute(site.survey.take())
        if leader in only:
            await self.sites[leader].seeder.step()
            await self.sites[leader].rewrapper.step()

    async def ask(self, epoch: int) -> None:
        """Requests a new epoch to replace this one, as an operator."""
        await Proposer(self.replica, 1.0).execute(RequestRoot(request(), epoch))

    def restart(self, *nodes: str) -> None:
        """Restarts nodes, which lose everything in memory."""
        for name in nodes:
            self.sites[name] = SeedingSite(self, name)

    def root(self, epoch: int) -> RootRecord:
        with self.store.view() as state:
            return state.roots[epoch]

    @property
    def active(self) -> int:
        with self.store.view() as state:
            return state.active_epoch
