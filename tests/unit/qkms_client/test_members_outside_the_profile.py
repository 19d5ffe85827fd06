"""Commands that visit all members go on without one that the profile lacks; status does not wait for it."""

import asyncio
import json
import socket
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest
from click.testing import CliRunner

from qkms.pki.development import Identity
from qkms.v1 import audit_pb2, key_pb2
from qkms.v1 import cluster_pb2 as pb
from qkms_client import NodeStatus, errors
from qkms_client.cli.main import main
from qkms_client.transport.calls import attempts, call
from qkms_dev.cluster.waits import patient
from sdk_rigs.either_client import Sdk
from sdk_rigs.profile_files import write_profile
from sdk_rigs.scripted_nodes import header

pytestmark = pytest.mark.slow

COMMANDS = {
    "ClusterService/Seal": ("seal", "--all"),
    "ClusterService/Unseal": ("unseal", "--all"),
    "KeyService/DestroyVersion": ("keys", "retire", "a", "1"),
}


@pytest.fixture
def connected(cluster):
    """Scripts the nodes. Returns the members that their peers reach."""
    reached = set(cluster.nodes)
    disabled = datetime.now(UTC) - timedelta(days=2)
    old = key_pb2.KeyVersion(name="keys/a/versions/1", version=1, state=key_pb2.SUSPENDED, disable_time=disabled)

    def describe(name):
        members = [
            pb.Member(id=node, rpc_address=address, joined=True, holds_root=True, connected=node in reached)
            for node, address in cluster.endpoints.items()
        ]
        return pb.GetStatusResponse(header=header(node=name), status=pb.NodeStatus(node_id=name, members=members))

    for name, node in cluster.nodes.items():
        node.on("ClusterService/GetStatus", pb.GetStatusRequest, lambda *_, name=name: describe(name))
    for module, method, fields in (
        (pb, "ClusterService/Seal", {"seal": pb.SealStatus(sealed=True)}),
        (pb, "ClusterService/Unseal", {}),
        (audit_pb2, "AuditService/ListUsage", {"coverage": {"since_time": disabled}}),
        (key_pb2, "KeyService/GetKey", {"key": key_pb2.Key(name="keys/a", primary_version=2)}),
        (key_pb2, "KeyService/ListVersions", {"versions": [old]}),
        (key_pb2, "KeyService/DestroyVersion", {"version": old}),
    ):
        request, response = (getattr(module, method.split("/")[1] + kind) for kind in ("Request", "Response"))
        cluster.on_all(method, request, lambda *_, made=response(**fields): made)  # noqa: B008
    return reached


def select(cluster, *nodes, **fields):
    return replace(cluster.profile(), endpoints={node: cluster.endpoints[node] for node in nodes}, **fields)


@pytest.mark.parametrize("method", COMMANDS)
@pytest.mark.parametrize("in_profile", [False, True])
async def test_an_unreachable_member_fails_a_command_only_if_the_profile_has_it(
    cluster, connected, tmp_path, method, in_profile
):
    path = write_profile(select(cluster, "node-1", *["node-3"] * in_profile), tmp_path / "profile.toml")
    await cluster.stop("node-3")
    words = ["--profile", str(path), *COMMANDS[method], "--json", "--timeout", str(patient(0.5))]
    done = await asyncio.to_thread(CliRunner().invoke, main, words)
    if "retire" in words:  # it may have counted calls for the version
        assert (done.exit_code, "node-3" in done.stderr, cluster.total(method)) == (4, True, 0), done.output
        return
    if "seal" in words:
        assert done.exit_code == 4
        assert "node-3 MAY STILL SERVE KEYS" in done.stderr
        assert cluster.total(method) == 2
        return
    assert done.exit_code == (4 if in_profile else 0), done.output
    assert ("qkms: warning: node-3 " in done.stderr) is not in_profile
    if in_profile:
        return
    assert (list(json.loads(done.stdout)), cluster.total(method)) == (["node-1", "node-2"], 2)


@pytest.mark.parametrize("command", ["seal", "unseal"])
@pytest.mark.parametrize("name", ["node-1", "alias"])
async def test_all_names_the_members_that_a_pinned_profile_leaves_out(cluster, connected, tmp_path, command, name):
    endpoints = {name: cluster.endpoints["node-1"], "node-2": cluster.endpoints["node-2"]}
    path = write_profile(replace(cluster.profile(), endpoints=endpoints), tmp_path / "profile.toml")
    path.write_text("pin_endpoints = true\n" + path.read_text())
    done = await asyncio.to_thread(CliRunner().invoke, main, ["--profile", str(path), command, "--all"])
    assert done.exit_code == (4 if command == "seal" else 0), done.output
    [line] = [line for line in done.output.splitlines() if "pin_endpoints" in line]
    assert "node-3 " in line
    assert cluster.total(f"ClusterService/{command.title()}") == 2


async def test_a_named_member_that_is_unreachable_fails_the_command(cluster, connected, tmp_path):
    path = write_profile(select(cluster, "node-1"), tmp_path / "profile.toml")
    await cluster.stop("node-3")
    words = ["--profile", str(path), "seal", "--node", "node-3", "--timeout", str(patient(0.5))]
    assert (await asyncio.to_thread(CliRunner().invoke, main, words)).exit_code == 4


@pytest.mark.parametrize("in_profile", [False, True])
@pytest.mark.parametrize("fault", ["dead", "silent"])
async def test_status_does_not_wait_for_a_node_that_is_down_or_not_in_the_profile(
    cluster, connected, kind, monkeypatch, fault, in_profile
):
    for module in (attempts, call):
        monkeypatch.setattr(module, "CONNECT_SHARE", patient(0.5) / 3_600)
    await cluster.stop("node-3")
    connected -= {"node-3"} if in_profile else set()
    with socket.create_server(("127.0.0.1", 0)) as silent:
        if fault == "silent":
            cluster.nodes["node-3"].address = f"127.0.0.1:{silent.getsockname()[1]}"
        sdk = Sdk(select(cluster, "node-1", *["node-3"] * in_profile, attempt_timeout_s=3_600), kind)
        try:
            found = await asyncio.wait_for(sdk("status_of_all"), patient(15))
        finally:
            await sdk.close()
    assert isinstance(found.pop("node-3"), errors.Unavailable)
    assert [type(each) for each in found.values()] == [NodeStatus] * 2


async def test_status_waits_for_a_node_of_the_profile_that_its_peers_reach(cluster, connected, sdk):
    await cluster.stop("node-3")
    asking = asyncio.ensure_future(sdk("status_of_all"))
    await asyncio.sleep(0.5)
    await cluster.serve("node-3", cluster.authority.issue(Identity("node", "node-3")))
    assert isinstance((await asking)["node-3"], NodeStatus)
