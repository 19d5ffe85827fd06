"""Asks the members that are about to be given up whether they still work.

Clients follow the latest history, and old nodes stop for it. So a new history beside a working cluster takes that
cluster's place, whatever its operator meant. No file can show whether it is a copy, but the members can show that
they have a quorum. The question is `ListEndpoints`, which nodes since 0.2.0 answer for any valid certificate.
"""

import asyncio
import time
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from enum import Enum, auto

import grpc
import grpc.aio

from qkms import tls
from qkms.addresses import split_address
from qkms.fs.pem import PemText
from qkms.net.sockets import open_connection
from qkms.tls.blocking import handshake_over
from qkms.tls.node_identity import DIRECT, NotANode, node_certificate
from qkms.v1 import cluster_pb2 as pb
from qkms.v1 import cluster_pb2_grpc
from qkms_node.config.node import Config
from qkms_node.config.sections import Member
from qkms_node.consensus.net.identity import PROTOCOLS, PeerRefused, peer_id
from qkms_node.pki import tls_files
from qkms_node.service.detached import run_detached

TIMEOUT_S = 3.0
ELECTION_S = 5.0
"""Members that answer without a quorum get this long to find one. Stopping a leader causes an election."""
_POLL_S = 0.25


class _Answer(Enum):
    HAS_QUORUM = auto()
    HAS_NO_QUORUM = auto()
    ONLY_RUNS = auto()
    NONE = auto()


async def find_live_quorum(config: Config, members: Sequence[Member], voters: Collection[str]) -> str:
    """Returns the evidence, in words, that these members work without this node; empty if there is none.

    Raises:
        TlsFilesInvalid: This node cannot ask, because its certificate or key cannot be read.
    """
    answers = await asyncio.gather(*(_question(config, member) for member in members))
    by_member = {member.id: answer for member, answer in zip(members, answers, strict=True)}
    if working := sorted(node for node, answer in by_member.items() if answer is _Answer.HAS_QUORUM):
        return f"the cluster still has a quorum, according to {', '.join(working)}"
    running = sorted(node for node in voters if by_member.get(node) is _Answer.ONLY_RUNS)
    if 2 * len(running) > len(voters):
        return (
            f"a majority of the voters ({', '.join(running)}) still accepts Raft connections, and cannot be asked "
            "at its client ports whether it has a quorum"
        )
    return ""


async def is_in_use(config: Config, members: Sequence[str], addresses: Collection[str]) -> bool:
    """Whether another cluster with a quorum answers at `members`, and lists one of `addresses` as an endpoint."""

    def overlaps(listed: set[str]) -> bool:  # a node that lists nothing else is one of ours, under another name
        return not listed.isdisjoint(addresses) and not listed.issubset(addresses)

    return _Answer.HAS_QUORUM in await asyncio.gather(*(_ask(config, each, overlaps) for each in members))


async def _question(config: Config, member: Member) -> _Answer:
    ca = tls_files.read(config.tls).ca
    raft_address = config.raft.dial.get(member.id, member.raft_address)
    answer, found = await asyncio.gather(
        _ask(config, member.rpc_address), run_detached(identify_raft_peer, config, ca, raft_address)
    )
    return _Answer.ONLY_RUNS if answer is _Answer.NONE and found == member.id else answer


async def _ask(config: Config, address: str, is_meant: Callable[[set[str]], bool] = lambda _: True) -> _Answer:
    """Asks the node at `address` whether it has a quorum, and polls for as long as an election may take.

    Only a contact with the quorum after the first question counts, because a member still names its leader just
    after all other voters have died. The answer is NONE if the node cannot be asked, or if `is_meant` rejects the
    addresses of its endpoints.
    """
    began_s = time.monotonic()
    pem = tls_files.read(config.tls)
    with suppress(NotANode, grpc.aio.AioRpcError):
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
                    return _Answer.NONE
                header = response.header
                if header.HasField("staleness") and header.staleness.ToTimedelta().total_seconds() < waited_s:
                    return _Answer.HAS_QUORUM
                if waited_s > ELECTION_S + 2 * config.raft.election_timeout_max_ms / 1000:
                    return _Answer.HAS_NO_QUORUM
                await asyncio.sleep(_POLL_S)
        finally:
            await channel.close()
    return _Answer.NONE


def identify_raft_peer(config: Config, ca: bytes, address: str) -> str:
    """Returns the id of the node at a Raft address; empty if none answers. Blocks.

    A firewall between sites may pass only Raft. This sends no Hello, so it disturbs no route of the real member.
    """
    host, port = split_address(address)
    context = tls.client_context([PemText(ca)], config.tls.certificate, config.tls.private_key, alpn=PROTOCOLS)
    session = tls.Session(context, host, check_host=False)
    with suppress(OSError, PeerRefused), open_connection(host, port, TIMEOUT_S) as sock:
        handshake_over(sock, session)
        assert session.peer is not None
        return peer_id(session.peer, config.tls.trust_domain)
    return ""
