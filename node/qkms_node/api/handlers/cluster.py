"""Implements ClusterService and QkdService: translates between protocol messages and use cases."""

from qkms.v1 import cluster_pb2 as pb
from qkms.v1 import qkd_pb2
from qkms_node.api.caller import Caller
from qkms_node.api.convert import fields, link_messages, member_messages, messages
from qkms_node.api.convert.header import Headers, mutation_request
from qkms_node.api.convert.mapping import timestamp
from qkms_node.api.handlers.roots import BackupMethods, RecoveryMethods, SealMethods, seal_status
from qkms_node.api.operations import Audited, Handlers, read, write
from qkms_node.ledger.commands import AddMember
from qkms_node.service.cluster.backup import Backup
from qkms_node.service.cluster.restore import Restore
from qkms_node.service.cluster.roster import Roster
from qkms_node.service.cluster.status import Cluster
from qkms_node.service.freshness import STALE_OK, Level, Wanted
from qkms_node.service.root_epochs.node_seal import NodeSeal
from qkms_node.service.root_epochs.recovery import Recovery

DEFAULT_TOKEN_TTL_MS = 3_600_000
MAX_TOKEN_TTL_MS = 7 * 24 * 3_600_000

# Operators want the current members, so a node that is cut off reports an error instead of old data.
MEMBERS_FRESH = Wanted(Level.BOUNDED, max_staleness_ms=5_000)


class ClusterHandlers(SealMethods, RecoveryMethods, BackupMethods):
    """The operations of qkms.v1.ClusterService."""

    SERVICE = "ClusterService"

    def __init__(
        self,
        cluster: Cluster,
        roster: Roster,
        sealing: NodeSeal,
        recovery: Recovery,
        backup: Backup,
        restore: Restore,
        headers: Headers,
    ) -> None:
        self._cluster = cluster
        self._roster = roster
        self._sealing = sealing
        self._recovery = recovery
        self._backup = backup
        self._restore = restore
        self._headers = headers

    @read("cluster.status", urgent=True, audited=Audited.IF_POSSIBLE)
    async def GetStatus(self, caller: Caller, request: pb.GetStatusRequest) -> pb.GetStatusResponse:
        view = self._cluster.status(caller.principal)
        config = self._cluster.config
        status = pb.NodeStatus(
            node_id=config.node.id,
            cluster_id=config.cluster.id,
            role=view.replica.role.value,  # type: ignore[arg-type]
            term=view.replica.term,
            commit_index=view.replica.commit_index,
            applied_index=view.applied_index,
            revision=view.revision,
            state_digest=view.digest,
            open_epochs=view.open_epochs,
            seeding=view.seeding,
            key_count=view.key_count,
            version=view.version,
            start_time=timestamp(int(view.start_s * 1000)),
            audit=view.audit,
            seal=seal_status(self._sealing.view()),
            epoch_uses=[messages.epoch_use(use) for use in view.epoch_uses],
            recovery_set_id=view.recovery_set,
            members=[member_messages.member(view) for view in self._roster.seen()],
            warnings=view.warnings,
            cluster_version=view.cluster_version,
            certificate_expire_time=timestamp(view.certificate_expire_ms),
            enrol_address=view.enrol_address,
            crypto_address=config.rpc.crypto_listen or "",
            signs=view.signs,
        )
        if view.root is not None:
            status.root.CopyFrom(messages.root(view.root))
        return pb.GetStatusResponse(header=self._headers.make(STALE_OK), status=status)

    @write("root.rotate")
    async def RotateRoot(self, caller: Caller, request: pb.RotateRootRequest) -> pb.RotateRootResponse:
        identity = mutation_request(caller.principal, request)
        outcome = await self._cluster.rotate_root(identity, request.expected_epoch)
        return pb.RotateRootResponse(header=self._headers.make(), replayed=outcome.replayed)

    @read("cluster.members")
    async def ListMembers(self, caller: Caller, request: pb.ListMembersRequest) -> pb.ListMembersResponse:
        wanted = fields.wanted(request.consistency, request.HasField("consistency")) or MEMBERS_FRESH
        views = await self._roster.list(caller.principal, wanted)
        return pb.ListMembersResponse(
            header=self._headers.make(wanted), members=[member_messages.member(view) for view in views]
        )

    @write("cluster.add")
    async def AddMember(self, caller: Caller, request: pb.AddMemberRequest) -> pb.AddMemberResponse:
        ttl_ms = DEFAULT_TOKEN_TTL_MS
        if request.HasField("token_ttl"):
            ttl_ms = fields.milliseconds("token_ttl", request.token_ttl, 1_000, MAX_TOKEN_TTL_MS)
        node_id = fields.node_id("node_id", request.node_id)
        command = AddMember(
            request=mutation_request(caller.principal, request),
            node_id=node_id,
            raft_address=fields.address("raft_address", request.raft_address),
            rpc_address=fields.address("rpc_address", request.rpc_address),
            sae_id=fields.sae_id("sae_id", request.sae_id or node_id),
            token_hash=fields.sized("token_hash", request.token_hash, 32) if request.token_hash else b"",
            token_ttl_ms=ttl_ms if request.token_hash else 0,
        )
        outcome = await self._roster.add(command)
        return pb.AddMemberResponse(
            header=self._headers.make(),
            member=member_messages.recorded(outcome.member),
            replayed=outcome.replayed,
        )

    @write("cluster.promote")
    async def PromoteMember(self, caller: Caller, request: pb.PromoteMemberRequest) -> pb.PromoteMemberResponse:
        identity = mutation_request(caller.principal, request)
        outcome = await self._roster.promote(identity, fields.node_id("node_id", request.node_id))
        return pb.PromoteMemberResponse(
            header=self._headers.make(),
            member=member_messages.recorded(outcome.member),
            replayed=outcome.replayed,
        )

    @write("cluster.remove", urgent=True)
    async def RemoveMember(self, caller: Caller, request: pb.RemoveMemberRequest) -> pb.RemoveMemberResponse:
        identity = mutation_request(caller.principal, request)
        outcome = await self._roster.remove(identity, fields.node_id("node_id", request.node_id))
        return pb.RemoveMemberResponse(header=self._headers.make(), replayed=outcome.replayed)

    @write("cluster.transfer")
    async def TransferLeadership(
        self, caller: Caller, request: pb.TransferLeadershipRequest
    ) -> pb.TransferLeadershipResponse:
        identity = mutation_request(caller.principal, request)
        target = fields.node_id("target", request.target) if request.target else ""
        outcome = await self._roster.transfer(identity, target)
        return pb.TransferLeadershipResponse(header=self._headers.make(), replayed=outcome.replayed)


class QkdHandlers(Handlers):
    """The operations of qkms.v1.QkdService."""

    SERVICE = "QkdService"

    def __init__(self, cluster: Cluster, headers: Headers) -> None:
        self._cluster = cluster
        self._headers = headers

    @read("links.list")
    async def ListLinks(self, caller: Caller, request: qkd_pb2.ListLinksRequest) -> qkd_pb2.ListLinksResponse:
        found = self._cluster.links(caller.principal)
        local, saes = self._cluster.sae_ids()
        raised = self._cluster.link_alarms(caller.principal, history=False)
        links = [
            link_messages.link(
                peer,
                local,
                saes.get(peer, ""),
                seen,
                self._cluster.link_problem(peer),
                self._cluster.link_view(peer),
                [alarm for alarm in raised if alarm.peer == peer],
            )
            for peer, seen in found.items()
        ]
        return qkd_pb2.ListLinksResponse(header=self._headers.make(STALE_OK), links=links)

    @read("links.list")
    async def ListLinkAlarms(
        self, caller: Caller, request: qkd_pb2.ListLinkAlarmsRequest
    ) -> qkd_pb2.ListLinkAlarmsResponse:
        found = self._cluster.link_alarms(caller.principal, history=request.history)
        return qkd_pb2.ListLinkAlarmsResponse(
            header=self._headers.make(STALE_OK), alarms=[link_messages.alarm(alarm) for alarm in found]
        )

    @read("links.list")
    async def ListLinkSamples(
        self, caller: Caller, request: qkd_pb2.ListLinkSamplesRequest
    ) -> qkd_pb2.ListLinkSamplesResponse:
        peer = fields.node_id("peer_node_id", request.peer_node_id)
        found = self._cluster.link_samples(caller.principal, peer)
        return qkd_pb2.ListLinkSamplesResponse(
            header=self._headers.make(STALE_OK), samples=[link_messages.sample(each) for each in found]
        )
