"""Asks the members that are about to be given up whether they still work.

Clients follow the latest history, and old nodes stop for it. So a new history beside a working cluster takes that
cluster's place, whatever its operator meant. No file can show whether it is a copy, but the members can show that
they have a quorum. The question is `ListEndpoints`, which nodes since 0.2.0 answer for any valid certificate.

When two sites are cut apart, only their witness can tell one that the other still works. A witness answers nodes
since 0.7.0. One that runs but does not answer may be part of a quorum, and so counts as evidence too.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import suppress
from enum import Enum, auto

import grpc
import grpc.aio

from qkms import tls
from qkms.addresses import split_address
from qkms.fs.pem import PemText
from qkms.net.sockets import open_connection
from qkms.tls.blocking import handshake_over
from qkms.tls.node_identity import DIRECT, CallerRefused, NotANode, node_certificate
from qkms.v1 import cluster_pb2 as pb
from qkms.v1 import cluster_pb2_grpc
from qkms_node.config.node import Config
from qkms_node.config.sections import Member
from qkms_node.consensus.net.identity import PROTOCOLS, PeerRefused, peer_id
from qkms_node.ledger.members.records import MemberRecord, MemberRole
from qkms_node.pki import tls_files
from qkms_node.service.detached import run_detached

TIMEOUT_S = 3.0
ELECTION_S = 5.0
"""Members that answer without a quorum get this long to find one. Stopping a leader causes an election."""
_UNDATED = "?"
"""Stands for the id of a node whose certificate is not valid now. It runs, and our clock may be the wrong one."""
_POLL_S = 0.25
_SILENCE = (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED, grpc.StatusCode.CANCELLED)
"""The codes that gRPC itself gives when no server responds."""
_DETAILS_KEY = "grpc-status-details-bin"
"""A node that refuses with one of those codes also sends this."""


class _Answer(Enum):
    HAS_QUORUM = auto()
    HAS_NO_QUORUM = auto()
    ONLY_RUNS = auto()
    OTHER_CLUSTER = auto()
    NONE = auto()


async def find_live_quorum(
    config: Config, members: Sequence[Member], voters: Collection[str], witnesses: Collection[str]
) -> str:
    """Returns the evidence, in words, that these members work without this node; empty if there is none.

    Raises:
        TlsFilesInvalid: This node cannot ask, because its certificate or key cannot be read.
    """
    dial = config.raft.dial
    questions = (_question(config, m.id, m.rpc_address, dial.get(m.id, m.raft_address)) for m in members)
    answers = await asyncio.gather(*questions)
    return _describe_evidence(
        {member.id: each for member, each in zip(members, answers, strict=True)}, voters, witnesses
    )


async def find_address_owner(
    config: Config, old: Sequence[MemberRecord], own: Collection[MemberRecord], witnesses: Collection[str]
) -> str:
    """Returns the evidence, in words, that a backup's cluster still uses an address of ours; empty if none.

    Args:
        old: The members of the backup's cluster.
        own: The members of this cluster.
        witnesses: The ids of the witnesses among `old`.
    """
    addresses = {member.rpc_address for member in own}
    raft_addresses = {member.raft_address for member in own}

    def overlaps(listed: set[str]) -> bool:  # a node that lists nothing else is one of ours, under another name
        return not listed.isdisjoint(addresses) and not listed.issubset(addresses)

    def question(member: MemberRecord) -> Awaitable[_Answer]:
        if member.raft_address in raft_addresses:  # our own node would accept the Raft connection
            return _ask(config, member.rpc_address, overlaps)
        return _question(config, member.node_id, member.rpc_address, member.raft_address, overlaps)

    others = [member for member in old if member.rpc_address not in addresses]
    answers = await asyncio.gather(*map(question, others))
    voters = [member.node_id for member in old if member.role is MemberRole.VOTER]
    return _describe_evidence(
        {member.node_id: each for member, each in zip(others, answers, strict=True)}, voters, witnesses
    )


def _describe_evidence(answers: Mapping[str, _Answer], voters: Collection[str], witnesses: Collection[str]) -> str:
    if working := sorted(node for node, answer in answers.items() if answer is _Answer.HAS_QUORUM):
        return f"the cluster still has a quorum, according to {', '.join(working)}"
    running = sorted(node for node in voters if answers.get(node) is _Answer.ONLY_RUNS)
    if 2 * len(running) > len(voters):
        return (
            f"a majority of the voters ({', '.join(running)}) still accepts Raft connections or refuses calls, "
            "and cannot be asked at its client ports whether it has a quorum. Check the firewall and the clocks"
        )
    if unheard := [node for node in running if node in witnesses]:
        return (
            f"the witness {unheard[0]} still runs, and cannot be asked at its client port whether it has a quorum "
            "with another site. Check the firewall and the clocks. If that site is lost, stop the witness"
        )
    return ""


async def _question(
    config: Config,
    node_id: str,
    rpc_address: str,
    raft_address: str,
    is_meant: Callable[[set[str]], bool] = lambda _: True,
) -> _Answer:
    ca = tls_files.read(config.tls).ca
    answer, found = await asyncio.gather(
        _ask(config, rpc_address, is_meant), run_detached(identify_raft_peer, config, ca, raft_address)
    )
    return _Answer.ONLY_RUNS if answer is _Answer.NONE and found in (node_id, _UNDATED) else answer


async def _ask(config: Config, address: str, is_meant: Callable[[set[str]], bool]) -> _Answer:
    """Asks the node at `address` whether it has a quorum, and polls for as long as an election may take.

    Only a contact with the quorum after the first question counts, because a member still names its leader just
    after all other voters have died. The answer is ONLY_RUNS if the node refuses the question, NONE if no node
    responds, and OTHER_CLUSTER if `is_meant` rejects the addresses of its endpoints.
    """
    began_s = time.monotonic()
    pem = tls_files.read(config.tls)
    try:
        node = await run_detached(
            node_certificate, address, pem.ca, config.tls.certificate, config.tls.private_key, TIMEOUT_S
        )
        credentials = grpc.ssl_channel_credentials(node.encode(), pem.private_key, pem.certificate)
        channel = grpc.aio.secure_channel(address, credentials, options=DIRECT)
        try:
            stub = cluster_pb2_grpc.ClusterServiceStub(channel)
            while True:
                waited_s = time.monotonic() - began_s
                response = await stub.ListEndpoints(pb.ListEndpointsRequest(), timeout=TIMEOUT_S)
                if not is_meant({each.address for each in response.endpoints}):
                    return _Answer.OTHER_CLUSTER
                header = response.header
                if header.HasField("staleness") and header.staleness.ToTimedelta().total_seconds() < waited_s:
                    return _Answer.HAS_QUORUM
                if waited_s > ELECTION_S + 2 * config.raft.election_timeout_max_ms / 1000:
                    return _Answer.HAS_NO_QUORUM
                await asyncio.sleep(_POLL_S)
        finally:
            await channel.close()
    except NotANode as error:
        return _Answer.ONLY_RUNS if isinstance(error, CallerRefused) else _Answer.NONE
    except grpc.aio.AioRpcError as error:
        is_from_node = any(key == _DETAILS_KEY for key, _ in error.trailing_metadata() or ())
        return _Answer.NONE if error.code() in _SILENCE and not is_from_node else _Answer.ONLY_RUNS


def identify_raft_peer(config: Config, ca: bytes, address: str) -> str:
    """Returns the id of the node at a Raft address; empty if none answers. Blocks.

    A firewall between sites may pass only Raft. This sends no Hello, so it disturbs no route of the real member.
    """
    host, port = split_address(address)
    context = tls.client_context([PemText(ca)], config.tls.certificate, config.tls.private_key, alpn=PROTOCOLS)
    session = tls.Session(context, host, check_host=False)
    with suppress(OSError, PeerRefused), open_connection(host, port, TIMEOUT_S) as sock:
        try:
            handshake_over(sock, session)
        except tls.TlsError as error:
            return _UNDATED if error.verify_code in (tls.NOT_YET_VALID, tls.EXPIRED) else ""
        assert session.peer is not None
        return peer_id(session.peer, config.tls.trust_domain)
    return ""
