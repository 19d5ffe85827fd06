"""Reads what the next step of a member's replacement depends on."""

from contextlib import suppress
from dataclasses import replace

from qkms.v1 import cluster_pb2 as pb
from qkms_client.codec import decode
from qkms_client.consistency import linearizable
from qkms_client.errors import QkmsError
from qkms_client.flows.cluster.replacement_plan import Membership, Request, plan_step
from qkms_client.flows.cluster.sites import get_topology
from qkms_client.transport.calls.call import SharedState, call
from qkms_client.transport.flow import Flow
from qkms_client.types import RootPolicy
from qkms_client.types.replacement import ReplacementStep


def plan_replacement(shared: SharedState, request: Request, timeout: float | None) -> Flow[ReplacementStep]:
    """Returns the next step of a replacement, from ListMembers and, if needed, the topology."""
    found = yield from _fetch(shared, None, timeout)
    leader = found.header.leader_id
    if leader != found.header.node_id and leader in shared.router.endpoints:
        with suppress(QkmsError):  # Only the leader knows why a change is pending.
            found = yield from _fetch(shared, leader, timeout)
    members = {m.id: replace(decode.member(m), connected=m.connected and not m.silent) for m in found.members}
    new = members.get(request.new)
    placed = set[str]()
    policy = RootPolicy.UNSPECIFIED
    if (new is None or request.old == request.new) and any(member.site for member in members.values()):
        topology = yield from get_topology(shared, linearizable(), timeout)
        placed = {node for site in topology.declared.sites for node in site.node_ids}
        policy = topology.root_policy
    former = {member.id: decode.member(member) for member in found.former_members}
    nodes = shared.router.endpoints
    return plan_step(Membership(members, former, placed, nodes, policy), request)


def _fetch(shared: SharedState, node: str | None, timeout: float | None) -> Flow[pb.ListMembersResponse]:
    response = yield from call(
        shared,
        pb.ListMembersRequest(),
        pb.ListMembersResponse,
        timeout=timeout,
        only=node,
        consistency=linearizable(),
    )
    shared.record_members(response.members, response.header)
    return response
