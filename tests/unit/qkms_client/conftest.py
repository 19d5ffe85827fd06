"""Fixtures: scripted nodes, and either client for them."""

from collections.abc import AsyncIterator
from pathlib import Path

import grpc
import grpc.aio
import pytest

from qkms.pki.development import DevelopmentPki, Identity
from qkms_client.transport.calls import latency
from qkms_dev.cluster.ports import free_ports
from qkms_dev.cluster.waits import patient
from sdk_rigs.either_client import Sdk
from sdk_rigs.scripted_nodes import ScriptedCluster, ScriptedNode, served


@pytest.fixture
async def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[ScriptedCluster]:
    """Three scripted nodes that require client certificates."""
    # On a busy machine, clients would otherwise take a node for one that hangs, and ask another.
    for limit in ("MIN_FAILOVER_S", "MIN_MUTATION_FAILOVER_S"):
        monkeypatch.setattr(latency, limit, patient(60))
    for runner in ("aio", "sync"):
        monkeypatch.setattr(f"qkms_client.{runner}.runner.HEAD_START_S", patient(60))
    authority = DevelopmentPki(tmp_path / "pki")
    nodes: dict[str, ScriptedNode] = {}
    servers: dict[str, grpc.aio.Server] = {}
    # Not any ports: connections of other programs could take those of a stopped node.
    for node_id, port in zip(("node-1", "node-2", "node-3"), free_ports(3), strict=True):
        nodes[node_id] = node = ScriptedNode(node_id)
        material = authority.issue(Identity("node", node_id))
        servers[node_id], node.address = await served(node, material, f"127.0.0.1:{port}")
    yield ScriptedCluster(nodes, servers, authority)
    for server in servers.values():
        await server.stop(None)


@pytest.fixture(params=["Client", "AsyncClient"])
def kind(request: pytest.FixtureRequest) -> str:
    """Which of the two clients."""
    return str(request.param)


@pytest.fixture
async def sdk(cluster: ScriptedCluster, kind: str) -> AsyncIterator[Sdk]:
    """A client of the scripted cluster as the service payments."""
    made = Sdk(cluster.profile(), kind)
    yield made
    await made.close()
