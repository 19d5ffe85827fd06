"""Creates a node's listeners: gRPC with all its services, the northbound protocols, and metrics over TLS.

`node` decides when they start and stop. The audit archive runs as long as they do.
"""

import asyncio
from typing import TYPE_CHECKING, Any

import grpc.aio
import structlog
from google.protobuf.message import DecodeError
from grpc_health.v1 import health, health_pb2_grpc
from grpc_reflection.v1alpha import reflection

from qkms.carrying import BY_PATH, SERVICE
from qkms.v1 import (
    audit_pb2_grpc,
    cluster_pb2_grpc,
    crypto_pb2_grpc,
    enrol_pb2_grpc,
    key_pb2_grpc,
    policy_pb2_grpc,
    qkd_pb2_grpc,
    session_pb2_grpc,
)
from qkms.v1.crypto_pb2 import BatchRequest
from qkms_node.api.convert.header import Headers
from qkms_node.api.handlers.audit import AuditServicer
from qkms_node.api.handlers.cluster import ClusterServicer, QkdServicer
from qkms_node.api.handlers.enrolment import EnrolServicer
from qkms_node.api.handlers.keys import KeyServicer
from qkms_node.api.handlers.policies import PolicyServicer
from qkms_node.api.handlers.sessions import SessionServicer
from qkms_node.assembly.background import Background
from qkms_node.assembly.foundation import Foundation, now_ms
from qkms_node.assembly.integrations import IntegrationMaker
from qkms_node.assembly.own_listeners import OwnListeners
from qkms_node.assembly.remote_metrics import remote_metrics
from qkms_node.assembly.services import SERVICES
from qkms_node.errors import InvalidField
from qkms_node.frontends.grpc.server import make_enrol_server, make_server
from qkms_node.frontends.http2.calls import Context, CryptoCalls
from qkms_node.frontends.http2.connection import Connection
from qkms_node.rpc.call_audit import CallAudit
from qkms_node.rpc.carrying_servicer import CarryingServicer
from qkms_node.rpc.expired import ExpiredCertificates
from qkms_node.rpc.interceptor import CallInterceptor
from qkms_node.rpc.local_calls import LocalCalls
from qkms_node.rpc.places import Places
from qkms_node.rpc.quick_answers import QuickAnswers
from qkms_node.rpc.quick_calls import QuickCalls
from qkms_node.service.access import Access
from qkms_node.service.audit.archiving import Archiving
from qkms_node.service.background_loop import lasting
from qkms_node.service.cluster.backup import Backup
from qkms_node.service.cluster.restore import Restore
from qkms_node.service.cluster.roster import Roster
from qkms_node.service.cluster.status import Cluster
from qkms_node.service.crypto.encryption import Crypto
from qkms_node.service.crypto.kem import Encapsulation
from qkms_node.service.crypto.leasing import Leasing
from qkms_node.service.crypto.message_keys import MessageKeys
from qkms_node.service.crypto.signing import Signing
from qkms_node.service.keys.import_export import ImportExport
from qkms_node.service.keys.lifecycle import Keys
from qkms_node.service.keys.staging import Staging
from qkms_node.service.keys.watch import Watch
from qkms_node.service.root_epochs.node_seal import NodeSeal
from qkms_node.service.sae_keys import SaeKeyLimits, SaeKeys
from qkms_node.service.sessions import Sessions
from qkms_node.service.tokens import Tokens
from qkms_node.telemetry.audit import ArchiveState
from qkms_node.telemetry.files import FileState
from qkms_node.telemetry.finished_calls import FinishedCalls

if TYPE_CHECKING:
    from qkms_node.frontends.sae.listeners import Northbound

log = structlog.get_logger(__name__)


class Listeners:
    """The node's listeners. They are bound when created, and serve once started."""

    def __init__(
        self, base: Foundation, background: Background, health_servicer: health.aio.HealthServicer
    ) -> None:
        self._base = base
        self._background = background
        self._headers = Headers(base.config.node.id, base.replica, base.store)
        self._archiving = Archiving(base.config, self._ledger_s)
        self._archive_loop: asyncio.Task[None] | None = None
        self._tokens = Tokens(base.guard, base.store, base.proposer, base.freshness, now_ms)
        self._watch = Watch(base.guard, base.store, base.freshness)
        call_audit = CallAudit(base.calls, now_ms)
        around = (base.leader_hint, base.metrics, base.spans, call_audit, base.refusals)
        expired, places = ExpiredCertificates(), Places(base.config.limits.max_concurrent_calls)
        finished = FinishedCalls(base.metrics)
        # Spans belong to the ordinary path.
        answers = None if base.config.tracing else QuickAnswers(background.plans, self._headers, base.replica)
        quick = QuickCalls(answers, base.calls, finished, places, expired) if answers else None
        crypto_port = (base.config.rpc.crypto_listen or "").rpartition(":")[2]
        calls = CallInterceptor(*around, quick=quick, crypto_port=crypto_port)
        self._carrying = self._make_carrying(calls, quick)
        self._server = make_server(base.config, calls, expired, places)
        servicers = self._add_keys(self._server) | self._add_cluster(self._server)
        health_pb2_grpc.add_HealthServicer_to_server(health_servicer, self._server)
        names = (*SERVICES, health.SERVICE_NAME, reflection.SERVICE_NAME)
        reflection.enable_server_reflection(names, self._server)
        self._servers = [self._server]
        self._northbound = make_northbound(base)
        local = LocalCalls(base.guard, calls, places, quick, servicers)
        message_keys = MessageKeys(base.guard, background.versions)
        self.own = OwnListeners(base.config, base.metrics)
        IntegrationMaker(base, local, self._tokens, message_keys, self._roster).add_to(self.own)
        base.metrics.collect_from(FileState(base.config))
        base.metrics.collect_from(ArchiveState(self._archiving.figures))
        self._metrics = remote_metrics(base)
        crypto = make_crypto_calls(base, answers, self._carrying, calls, finished)
        self.own.add("crypto", lambda: Connection(crypto))
        enrol = EnrolServicer(background.enrolment, self._headers, base.config.tls.trust_domain)
        enrol_pb2_grpc.add_EnrolServiceServicer_to_server(enrol, self._server)
        if base.config.enrol is not None:
            anonymous = CallInterceptor(*around, anonymous=True)
            server = make_enrol_server(base.config, base.config.enrol.listen, anonymous)
            enrol_pb2_grpc.add_EnrolServiceServicer_to_server(enrol, server)
            self._servers.append(server)

    async def start(self) -> None:
        """Returns when every listener accepts calls."""
        if self._northbound is not None:
            await self._northbound.start()
        await self.own.start()
        for server in self._servers:
            await server.start()
        if self._metrics is not None:
            log.info("node.metrics_over_tls", port=self._metrics.start())
        self._archive_loop = asyncio.create_task(lasting("archive", self._archiving.run), name="archive")

    async def stop(self, drain_s: float) -> None:
        """Ends streams immediately; gives other calls in progress `drain_s` to finish."""
        self._watch.close()
        self._carrying.close()
        if self._northbound is not None:
            await self._northbound.stop()
        await self.own.stop(drain_s)
        for server in reversed(self._servers):
            await server.stop(drain_s)
        if self._metrics is not None:
            self._metrics.stop()
        if self._archive_loop is not None:
            self._archive_loop.cancel()

    def _ledger_s(self) -> float:
        with self._base.store.view() as state:
            return state.time_ms / 1000

    def _make_carrying(self, calls: CallInterceptor, quick: QuickCalls | None) -> CarryingServicer:
        guard, versions = self._base.guard, self._background.versions
        return CarryingServicer(
            Crypto(guard, versions),
            Signing(guard, versions),
            Encapsulation(guard, versions),
            Leasing(guard, versions, self._base.replica),
            self._headers,
            calls.serve,
            self._base.config.limits.max_concurrent_calls,
            quick,
        )

    def _add_keys(self, server: grpc.aio.Server) -> dict[str, object]:
        """Adds the services for keys, and returns those that other protocols use."""
        base, materials = self._base, self._background.materials
        guard, store, roots = base.guard, base.store, base.roots
        proposer, freshness = base.proposer, base.freshness
        keys = Keys(guard, store, proposer, freshness, materials)
        staging = Staging(guard, base.replica, store, proposer, freshness, materials)
        import_export = ImportExport(
            guard, base.replica, store, roots, self._background.versions, materials, base.work
        )
        sessions = Sessions(guard, store, roots, proposer, freshness)
        keeping = KeyServicer(keys, staging, import_export, self._watch, self._headers, base.config.limits)
        key_pb2_grpc.add_KeyServiceServicer_to_server(keeping, server)
        crypto_pb2_grpc.add_CryptoServiceServicer_to_server(self._carrying, server)
        session_pb2_grpc.add_SessionServiceServicer_to_server(SessionServicer(sessions, self._headers), server)
        return {"KeyService": keeping, "CryptoService": self._carrying}

    def _add_cluster(self, server: grpc.aio.Server) -> dict[str, object]:
        """Adds the services for the cluster, and returns those that other protocols use."""
        base, background, headers = self._base, self._background, self._headers
        config, guard, store, roots = base.config, base.guard, base.store, base.roots
        replica, proposer, freshness = base.replica, base.proposer, base.freshness
        cluster = Cluster(
            config,
            guard,
            replica,
            store,
            roots,
            base.links,
            proposer,
            background.upkeep,
            base.members,
            background.certificates,
            base.capacity,
            base.versions,
            lambda: "; ".join(filter(None, (background.audit.failure, self._archiving.failure))),
            lambda: filter(None, [base.rejoining.warning]),
        )
        self._roster = Roster(
            config.node.id, guard, base.members, background.membership, replica, store, proposer, freshness
        )
        sealing = NodeSeal(config, guard, replica, store, roots, background.voter)
        backup = Backup(config, guard, store, roots, freshness, now_ms)
        restore = Restore(config, guard, store, roots, proposer)
        cluster_pb2_grpc.add_ClusterServiceServicer_to_server(
            ClusterServicer(cluster, self._roster, sealing, background.recovery, backup, restore, headers), server
        )
        qkd_pb2_grpc.add_QkdServiceServicer_to_server(QkdServicer(cluster, headers), server)
        access = Access(guard, store, proposer, freshness)
        policies = PolicyServicer(access, self._tokens, headers)
        policy_pb2_grpc.add_PolicyServiceServicer_to_server(policies, server)
        audit_pb2_grpc.add_AuditServiceServicer_to_server(AuditServicer(background.audit, headers), server)
        return {"PolicyService": policies}


def make_crypto_calls(
    base: Foundation,
    quick: QuickAnswers | None,
    servicer: CarryingServicer,
    calls: CallInterceptor,
    finished: FinishedCalls,
) -> CryptoCalls:
    """Creates what serves the listener for CryptoService alone."""
    places, expired = Places(base.config.limits.max_concurrent_calls), ExpiredCertificates()
    methods: dict[str, tuple[str, Any]] = {path: (one.method, one.request) for path, one in BY_PATH.items()}
    methods[f"/{SERVICE}/Batch"] = "Batch", BatchRequest

    async def ordinary(path: str, body: bytes, context: Context) -> bytes:
        method, kind = methods[path]
        inner = places.single(expired.unary(getattr(servicer, method)))
        try:
            request = kind.FromString(body)
        except DecodeError:
            raise InvalidField("request", f"is not a request of {method}") from None
        response = await calls.serve(path, request, context, inner)  # type: ignore[arg-type]  # has what is used
        return bytes(response.SerializeToString())

    return CryptoCalls(quick, ordinary, base.calls, finished, methods)


def make_northbound(base: Foundation) -> "Northbound | None":
    """Creates the northbound listeners, if configured."""
    section = base.config.northbound
    if section is None:
        return None
    # The HTTP server is loaded only where it is used.
    from qkms_node.frontends.sae.listeners import Northbound
    from qkms_node.frontends.sae.supply import ClusterSupply

    limits = SaeKeyLimits(section.max_waiting, section.max_uncollected_ms)
    keys = SaeKeys(base.guard, base.store, base.roots, base.proposer, base.freshness, limits)
    supply = ClusterSupply(section, base.config.cluster.id, base.config.node.id, keys, base.refusals)
    return Northbound(base.config, section, supply, base.calls, base.metrics, base.spans, now_ms)
