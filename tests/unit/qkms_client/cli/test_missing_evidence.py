"""A command that speaks for the whole cluster says so when a part of its evidence is missing."""

import asyncio
from dataclasses import replace
from datetime import UTC, datetime

import grpc
import pytest
from click.testing import CliRunner

from qkms.v1 import audit_pb2, cluster_pb2, qkd_pb2
from qkms_client.cli.main import main
from qkms_dev.cluster.waits import patient
from sdk_rigs.profile_files import write_profile
from sdk_rigs.scripted_nodes import Refuse, header, name_members

pytestmark = pytest.mark.slow

TIME = datetime(2026, 1, 1, tzinfo=UTC)
CASES = [
    # The command, the fault, the exit code, and a part of the output.
    ("audit query calls", "none", 0, "node-3"),
    ("audit query calls", "down", 4, "the log of node-3 could not be read"),
    ("audit query calls", "pinned", 4, "node-3 is left out"),
    ("audit query calls", "unnamed", 4, "members may be left out"),
    ("audit query calls", "archived", 0, "node-3 has archived or deleted its calls before 2026-01-01"),
    ("audit query calls", "unrecorded", 0, "node-3 could not record 3 calls"),
    ("audit query calls", "rebuilt", 0, "node-3 began a new log"),
    ("audit query calls --json --limit 1", "truncated", 0, "stopped at --limit 1"),
    ("audit query mutations", "down", 0, "the log of node-3 could not be read"),
    ("audit verify", "none", 0, "node-3"),
    ("audit verify", "down", 4, "node-3 is left out"),
    ("audit verify", "pinned", 4, "node-3 is left out"),
    ("audit verify", "unnamed", 4, "members may be left out"),
    ("audit head", "pinned", 0, "node-3 is left out"),
    ("links alarms", "none", 0, "no active alarms"),
    ("links alarms", "down", 0, "those of other members are unknown"),
    ("links alarms", "pinned", 0, "those of other members are unknown"),
    ("links alarms", "unnamed", 0, "those of other members are unknown"),
    ("seal --all", "none", 0, "node-3"),
    ("seal --all", "down", 0, "node-3 MAY STILL SERVE KEYS"),
    ("seal --all", "pinned", 0, "node-3 is left out"),
    ("seal --all", "unnamed", 0, "members may be left out"),
    ("cluster remove node-3 --no-wait", "unnamed", 0, "unknown whether the removal loses a root"),
]


def deny(*_):
    raise Refuse("PERMISSION_DENIED", grpc.StatusCode.PERMISSION_DENIED)


def script(name, node, fault):
    number = 5 if fault == "archived" else 1
    record = audit_pb2.AuditRecord(
        number=number, time=TIME, line=b'{"lost":3}' if fault == "unrecorded" else b"{}"
    )
    keys = [audit_pb2.AuditKey(node_id="node-3", register_time=TIME)] * (2 if fault == "rebuilt" else 1)
    for module, method, fields in (
        (audit_pb2, "AuditService/QueryAudit", {"records": [record]}),
        (audit_pb2, "AuditService/GetAuditHead", {"calls": {"length": number}}),
        (audit_pb2, "AuditService/ListAnchors", {"keys": keys}),
        (audit_pb2, "AuditService/VerifyAudit", {"verdicts": [{"chain": "CALLS", "intact": True}]}),
        (qkd_pb2, "QkdService/ListLinkAlarms", {}),
        (cluster_pb2, "ClusterService/Seal", {"seal": {"sealed": True}}),
        (cluster_pb2, "ClusterService/RemoveMember", {}),
    ):
        rpc = method.partition("/")[2]
        response = getattr(module, f"{rpc}Response")(header=header(node=name), **fields)
        node.on(method, getattr(module, f"{rpc}Request"), lambda *_, made=response: made)
    node.on("ClusterService/GetStatus", cluster_pb2.GetStatusRequest, deny)
    node.on("ClusterService/ListMembers", cluster_pb2.ListMembersRequest, deny)
    if fault == "unnamed":
        node.on("ClusterService/ListEndpoints", cluster_pb2.ListEndpointsRequest, deny)


@pytest.mark.parametrize(("line", "fault", "code", "text"), CASES)
async def test_missing_evidence_is_reported(cluster, tmp_path, line, fault, code, text):
    """The caller's profile lacks node-3, and the caller may not read the status."""
    name_members(cluster)
    for name, node in cluster.nodes.items():
        script(name, node, fault)
    profile = replace(
        cluster.profile(), endpoints={node: cluster.endpoints[node] for node in ("node-1", "node-2")}
    )
    if fault == "down":
        await cluster.stop("node-3")
        profile = replace(profile, timeout_s=patient(1), attempt_timeout_s=patient(1))
    path = write_profile(profile, tmp_path / "profile.toml")
    path.write_text("pin_endpoints = true\n" * (fault == "pinned") + path.read_text())
    done = await asyncio.to_thread(CliRunner().invoke, main, ["--profile", str(path), *line.split()])
    assert (done.exit_code, text in done.output, bool(done.stderr)) == (code, True, fault != "none"), done.output
