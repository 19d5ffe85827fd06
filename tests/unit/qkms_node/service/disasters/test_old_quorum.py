"""A restore at an old address is refused while the old members run, even if they do not say so."""

import asyncio
import ssl
from types import SimpleNamespace as Given
from unittest.mock import AsyncMock

import grpc
import pytest

from foreign_keys.foreign_ca import HOUR, ForeignCa
from qkms.tls.node_identity import CallerRefused, NoConnection
from qkms.v1 import cluster_pb2 as pb
from qkms_node.config.node import load
from qkms_node.ledger.members.records import MemberRecord, MemberRole
from qkms_node.service.disasters import old_quorum
from qkms_node.setup.bootstrap import ClusterSpec, InitialNode, bootstrap_cluster

OLD = [MemberRecord(node, f"{node}:7000", f"{node}:7001", node, MemberRole.VOTER) for node in "abc"]
SILENT = NoConnection()
DENIED = grpc.aio.AioRpcError(grpc.StatusCode.PERMISSION_DENIED, None, None)
HUNG = grpc.aio.AioRpcError(grpc.StatusCode.DEADLINE_EXCEEDED, None, None)
OURS = pb.ListEndpointsResponse(endpoints=[{"address": "a:7001"}])


@pytest.mark.parametrize(
    ("b", "c", "accepts_raft", "is_refused"),
    [
        (DENIED, DENIED, False, True),
        (CallerRefused(), DENIED, False, True),
        (SILENT, SILENT, True, True),
        (SILENT, HUNG, False, False),
        (DENIED, SILENT, False, False),
        (OURS, OURS, True, False),
    ],
)
async def test_only_a_running_majority_prevents_the_restore(tmp_path, monkeypatch, b, c, accepts_raft, is_refused):
    """The new cluster has the address of `a`. `b` and `c` say how the other two react at their client ports."""
    bootstrap_cluster(tmp_path / "new", ClusterSpec("example", [InitialNode("a", "127.0.0.1")], "example"))
    reactions = {"b:7001": b, "c:7001": c}

    def shake_hands(address, *_):
        if isinstance(reactions[address], NoConnection | CallerRefused):
            raise reactions[address]
        return ""

    def open_channel(address, *_, **__):
        return Given(close=AsyncMock(), ListEndpoints=AsyncMock(side_effect=[reactions[address]]))

    monkeypatch.setattr(old_quorum, "node_certificate", shake_hands)
    monkeypatch.setattr(old_quorum, "identify_raft_peer", lambda *given: given[-1][0] if accepts_raft else "")
    monkeypatch.setattr(grpc.aio, "secure_channel", open_channel)
    monkeypatch.setattr(old_quorum.cluster_pb2_grpc, "ClusterServiceStub", lambda channel: channel)
    evidence = await old_quorum.find_address_owner(load(tmp_path / "new/a/node.toml"), OLD, OLD[:1], ())
    assert ("a majority of the voters (b, c)" in evidence, bool(evidence)) == (is_refused, is_refused)
    evidence = await old_quorum.find_address_owner(load(tmp_path / "new/a/node.toml"), OLD, OLD[:1], ["b"])
    assert bool(evidence) == (is_refused or b is DENIED), "a witness that does not answer may have a quorum"


@pytest.mark.parametrize("is_trusted", [True, False])
async def test_a_witness_runs_even_if_our_clock_is_before_its_certificate(tmp_path, is_trusted):
    bootstrap_cluster(tmp_path / "new", ClusterSpec("example", [InitialNode("a", "127.0.0.1")], "example"))
    config = load(tmp_path / "new/a/node.toml")
    ca = ForeignCa()
    config.tls.ca.write_bytes(config.tls.ca.read_bytes() + ca.pem * is_trusted)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*ca.issue("spiffe://example/node/w", begin=HOUR / 2).mount(tmp_path / "w"))
    async with await asyncio.start_server(lambda _, out: out.close(), "127.0.0.1", 0, ssl=context) as server:
        address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        witness = Given(id="w", rpc_address=address, raft_address=address)
        evidence = await old_quorum.find_live_quorum(config, [witness], ["a", "b", "w"], ["w"])
    assert ("the clocks" in evidence) == is_trusted
