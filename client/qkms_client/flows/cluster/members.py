"""Members of the cluster: list, add, promote, remove, and transfer of leadership."""

from contextlib import suppress
from datetime import timedelta

from google.protobuf.duration_pb2 import Duration

from qkms.v1 import cluster_pb2 as pb
from qkms_client.codec import decode
from qkms_client.codec.validation import refuse_empty
from qkms_client.errors import QkmsError
from qkms_client.flows.cluster.status import require_supported
from qkms_client.flows.repeats import call_or_replay
from qkms_client.transport.calls.call import SharedState, call
from qkms_client.transport.flow import Flow
from qkms_client.types import Member, MemberChange, invitation


def list_members(shared: SharedState, node: str | None, timeout: float | None) -> Flow[list[Member]]:
    """ListMembers of one node; by default of the leader, which knows the most, if it responds."""
    found = yield from _fetch_members(shared, node, timeout)
    leader = found.header.leader_id
    if node is None and leader != found.header.node_id and leader in shared.router.endpoints:
        with suppress(QkmsError):  # fall back to the first node's view
            found = yield from _fetch_members(shared, leader, timeout)
    return [decode.member(m) for m in found.members]


def add_member(
    shared: SharedState,
    request_id: str,
    node_id: str,
    raft_address: str,
    rpc_address: str,
    sae_id: str,
    token: bytes,
    ttl: timedelta,
    ca_fingerprint: str,
    timeout: float | None,
    *,
    site: str = "",
    witness: bool = False,
    replaces: str = "",
) -> Flow[invitation.Invitation]:
    """AddMember, with the hash of `token`."""
    if site or witness or replaces:  # a node of 0.1.0 would ignore them, and give the root to a witness
        yield from require_supported(shared, None, timeout)
    token_ttl = Duration()
    token_ttl.FromTimedelta(ttl)
    request = pb.AddMemberRequest(
        request_id=request_id,
        node_id=node_id,
        raft_address=raft_address,
        rpc_address=rpc_address,
        sae_id=sae_id,
        token_hash=invitation.hash_token(token),
        token_ttl=token_ttl,
        site=site,
        witness=witness,
        replaces=replaces,
    )
    response = yield from call_or_replay(shared, request, pb.AddMemberResponse, "token_hash", timeout)
    is_valid = request.token_hash == invitation.hash_token(token)
    return invitation.Invitation(
        member=decode.member(response.member),
        token=invitation.format_token(node_id, token) if is_valid else "",
        ttl=ttl,
        ca_fingerprint=ca_fingerprint,
        replayed=response.replayed,
        request_id=request_id,
        header=decode.header(response.header),
    )


def promote_member(
    shared: SharedState, request_id: str, node_id: str, timeout: float | None
) -> Flow[MemberChange]:
    """PromoteMember."""
    request = pb.PromoteMemberRequest(request_id=request_id, node_id=node_id)
    response = yield from call(shared, request, pb.PromoteMemberResponse, timeout=timeout)
    return MemberChange(node_id, response.replayed, request_id, decode.header(response.header))


def remove_member(shared: SharedState, request_id: str, node_id: str, timeout: float | None) -> Flow[MemberChange]:
    """RemoveMember."""
    request = pb.RemoveMemberRequest(request_id=request_id, node_id=node_id)
    response = yield from call(shared, request, pb.RemoveMemberResponse, timeout=timeout)
    return MemberChange(node_id, response.replayed, request_id, decode.header(response.header))


def transfer_leadership(
    shared: SharedState, request_id: str, target: str | None, timeout: float | None
) -> Flow[MemberChange]:
    """TransferLeadership."""
    if target is not None:
        refuse_empty("target", target)
    request = pb.TransferLeadershipRequest(request_id=request_id, target=target or "")
    response = yield from call(shared, request, pb.TransferLeadershipResponse, timeout=timeout)
    return MemberChange(target or "", response.replayed, request_id, decode.header(response.header))


def _fetch_members(shared: SharedState, node: str | None, timeout: float | None) -> Flow[pb.ListMembersResponse]:
    response = yield from call(shared, pb.ListMembersRequest(), pb.ListMembersResponse, timeout=timeout, only=node)
    shared.record_members(response.members, response.header)
    return response
