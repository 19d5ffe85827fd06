"""One real node in this process: real gRPC and mutual TLS, an in-memory replica, no QKD."""

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Callable, Coroutine, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from uuid import uuid4

import grpc
import grpc.aio
from msgspec import structs

from basics.eventually import eventually
from qkms.pki.development import DevelopmentPki, Identity, Material
from qkms.v1 import key_pb2, key_pb2_grpc
from qkms_client.profile import Profile
from qkms_dev.cluster.ports import free_ports
from qkms_dev.cluster.waits import patient
from qkms_node.assembly.node import Node
from qkms_node.config.node import Config
from qkms_node.config.qkd import NorthboundSection, RootSection
from qkms_node.config.sections import (
    AccessSection,
    AuditSection,
    CaSection,
    ClusterSection,
    EnrolSection,
    LimitsSection,
    Member,
    MetricsSection,
    NodeSection,
    RaftSection,
    RpcSection,
    Rule,
    SealSection,
    TlsSection,
    TracingSection,
    TrustDomain,
)
from qkms_node.config.tls import IntegrationsSection
from qkms_node.consensus.memory_replica import LocalReplica
from qkms_node.consensus.model.replica import StateMachine
from qkms_node.service.qkd.links import Links
from qkms_node.service.root_store.roots import RootStore

ALICE = Identity("service", "alice")
BOB = Identity("service", "bob")
ANYTHING = Rule(principals=("*",), actions=("*",), keys=("*",))


@dataclass
class LocalNode:
    """The parts of a node that tests need: address, CA, replica and others."""

    address: str
    authority: DevelopmentPki
    replica: LocalReplica
    config: Config
    stop: Callable[[], Coroutine[Any, Any, None]]
    machine: StateMachine
    node: Node

    def roots(self) -> RootStore:
        """The node's roots."""
        return self.node.base.roots

    def ledger(self) -> list[bytes]:
        """The state as restored from a journal."""
        return list(self.machine.snapshot())

    def profile(self, identity: Identity = ALICE) -> Profile:
        """A client profile for `identity`."""
        material = self.authority.issue(identity)
        return Profile(
            {"node-1": self.address},
            material.ca,
            material.certificate,
            material.private_key,
            timeout_s=patient(15),
            # There is no other node to try, and a second attempt would distort the counts of tests.
            attempt_timeout_s=patient(15),
        )

    def channel(
        self, identity: Identity = ALICE, authority: DevelopmentPki | None = None, address: str = ""
    ) -> grpc.aio.Channel:
        """A channel as `identity`, with a certificate of this node's CA or another one. Default: to `address`."""
        material = (authority or self.authority).issue(identity)
        trusted = credentials(material, self.authority.certificate_path)
        return grpc.aio.secure_channel(address or self.address, trusted)

    def crypto_channel(self, identity: Identity = ALICE) -> grpc.aio.Channel:
        """A channel to the crypto port."""
        assert self.config.rpc.crypto_listen is not None
        return self.channel(identity, address=self.config.rpc.crypto_listen)


async def create_key(
    channel: grpc.aio.Channel,
    key_id: str,
    algorithm: key_pb2.KeyAlgorithm.ValueType = key_pb2.AES_256_GCM,
    **settings: object,
) -> None:
    """Creates a key as soon as the node has a root."""
    request = key_pb2.CreateKeyRequest(request_id=str(uuid4()), key_id=key_id, algorithm=algorithm, **settings)

    async def created() -> bool:
        try:
            await key_pb2_grpc.KeyServiceStub(channel).CreateKey(request)
        except grpc.aio.AioRpcError as error:
            if error.code() is not grpc.StatusCode.UNAVAILABLE:
                raise
            return False
        return True

    await eventually(created)


def credentials(material: Material, ca: Path) -> grpc.ChannelCredentials:
    return grpc.ssl_channel_credentials(
        ca.read_bytes(), material.private_key.read_bytes(), material.certificate.read_bytes()
    )


def config(
    folder: Path,
    material: Material,
    rules: tuple[Rule, ...],
    admin: tuple[str, ...] = (),
    audit: AuditSection | None = None,
    metrics: MetricsSection | None = None,
    tracing: TracingSection | None = None,
    seal: SealSection | None = None,
    root: RootSection | None = None,
    cluster_id: str = "test",
    ca: CaSection | None = None,
    enrol: EnrolSection | None = None,
    northbound: NorthboundSection | None = None,
    limits: LimitsSection | None = None,
    integrations: IntegrationsSection | None = None,
    trust_domains: tuple[TrustDomain, ...] = (),
) -> Config:
    raft, rpc, crypto = (f"127.0.0.1:{port}" for port in free_ports(3))
    member = Member(id="node-1", raft_address=raft, rpc_address=rpc, sae_id="node-1")
    return Config(
        node=NodeSection(id="node-1", data_dir=folder / "data"),
        cluster=ClusterSection(id=cluster_id, members=(member,)),
        raft=RaftSection(listen=raft),
        rpc=RpcSection(listen=rpc, drain_ms=int(patient(500)), crypto_listen=crypto),
        tls=TlsSection(
            ca=material.ca,
            certificate=material.certificate,
            private_key=material.private_key,
            trust_domains=trust_domains,
        ),
        seal=seal or SealSection(mode="keyfile", key_file=folder / "seal.key"),
        root=root or RootSection(policy="pqc_only"),
        access=AccessSection(rules=rules, admin=admin),
        audit=audit or AuditSection(),
        metrics=metrics,
        tracing=tracing,
        ca=ca,
        enrol=enrol,
        northbound=northbound,
        limits=limits or LimitsSection(),
        integrations=integrations or IntegrationsSection(),
    )


@asynccontextmanager
async def local_node(
    folder: Path,
    rules: tuple[Rule, ...] = (ANYTHING,),
    admin: tuple[str, ...] = (),
    audit: AuditSection | None = None,
    metrics: MetricsSection | None = None,
    tracing: TracingSection | None = None,
    seal: SealSection | None = None,
    root: RootSection | None = None,
    cluster_id: str = "test",
    ledger: list[bytes] | None = None,
    ca: CaSection | None = None,
    enrol: EnrolSection | None = None,
    northbound: NorthboundSection | None = None,
    limits: LimitsSection | None = None,
    integrations: IntegrationsSection | None = None,
    trust_domains: tuple[TrustDomain, ...] = (),
    approvers: tuple[str, ...] = (),
    rpc: Mapping[str, Any] | None = None,
) -> AsyncIterator[LocalNode]:
    """Starts a node and stops it at the end. The node seeds its own root, with grade PQC.

    `ledger`: chunks of the initial state, as after a restart with a journal. `rpc`: fields of that section.
    """
    authority = DevelopmentPki(folder / "pki")
    material = authority.issue(Identity("node", "node-1"))
    settings = config(
        folder,
        material,
        rules,
        admin,
        audit,
        metrics,
        tracing,
        seal,
        root,
        cluster_id,
        ca,
        enrol,
        northbound,
        limits,
        integrations,
        trust_domains,
    )
    settings = structs.replace(settings, access=structs.replace(settings.access, approvers=approvers))
    settings = structs.replace(settings, rpc=structs.replace(settings.rpc, **(rpc or {})))
    settings.node.data_dir.mkdir(parents=True, exist_ok=True)
    replicas: list[LocalReplica] = []
    machines: list[StateMachine] = []

    def make(machine: StateMachine) -> LocalReplica:
        if ledger is not None:
            deque(machine.restore(ledger)(), maxlen=0)
        machines.append(machine)
        replicas.append(LocalReplica("node-1", machine))
        replicas[0]._index = machine.digest()[0]
        return replicas[0]

    node = Node(settings, make, Links.none())
    await node.start()
    stopped: asyncio.Task[None] | None = None

    async def stop() -> None:
        nonlocal stopped
        stopped = stopped or asyncio.create_task(node.stop())
        await stopped

    try:
        yield LocalNode(settings.rpc.listen, authority, replicas[0], settings, stop, machines[0], node)
    finally:
        await stop()
