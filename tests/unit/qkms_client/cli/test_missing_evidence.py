"""No command and no check of a node gives the good answer when a part of its evidence is missing."""

import asyncio
import errno
import os
import shutil
import sys
from dataclasses import replace
from datetime import UTC, datetime

import grpc
import pytest
from click.testing import CliRunner

from basics.eventually import eventually
from one_node.local_node import local_node
from qkms.tls import pair_files
from qkms.v1 import audit_pb2, cluster_pb2, key_pb2, qkd_pb2
from qkms_client import AuditChain
from qkms_client.cli.audit.following import Follower
from qkms_client.cli.main import main
from qkms_client.testing import MemoryServer
from qkms_dev.cluster.config import overlay_file
from qkms_dev.cluster.waits import patient
from qkms_node.assembly.unusable_files import list_unusable_files
from qkms_node.cli.check import errors
from qkms_node.config.disk_secrets import check_secret_files
from qkms_node.config.node import load
from qkms_node.service.cluster import rejoining
from qkms_node.setup.bootstrap import ClusterSpec, InitialNode, bootstrap_cluster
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
    ("audit query calls", "no quorum", 0, "unknown whether anchored calls were lost"),
    ("audit query calls --json --limit 1", "truncated", 0, "stopped at --limit 1"),
    ("audit query mutations", "down", 0, "the log of node-3 could not be read"),
    ("audit verify", "none", 0, "node-3"),
    ("audit verify", "down", 4, "node-3 is left out"),
    ("audit verify", "pinned", 4, "node-3 is left out"),
    ("audit verify", "unnamed", 4, "members may be left out"),
    ("audit verify", "rebuilt", 0, "the calls of node-3 are a new log"),
    ("audit export", "listed node down", 4, "use a profile without the node that is down"),
    ("audit head", "pinned", 0, "node-3 is left out"),
    ("links alarms", "none", 0, "no active alarms"),
    ("links alarms", "down", 0, "those of other members are unknown"),
    ("links alarms", "pinned", 0, "those of other members are unknown"),
    ("links alarms", "unnamed", 0, "those of other members are unknown"),
    ("seal --all", "none", 0, "node-3"),
    ("seal --all", "down", 4, "node-3 MAY STILL SERVE KEYS"),
    ("seal --all", "pinned", 4, "node-3 is left out"),
    ("seal --all", "unnamed", 4, "members may be left out"),
    ("cluster remove node-3 --no-wait", "unnamed", 2, "unknown whether the removal loses a root"),
    ("cluster remove node-3 --no-wait --yes", "unnamed", 0, "unknown whether the removal loses a root"),
]


def deny(*_):
    raise Refuse("PERMISSION_DENIED", grpc.StatusCode.PERMISSION_DENIED)


def script(name, node, fault):
    number = 5 if fault == "archived" else 1
    record = audit_pb2.AuditRecord(
        number=number, time=TIME, line=b'{"lost":3}' if fault == "unrecorded" else b"{}"
    )
    keys = [audit_pb2.AuditKey(node_id="node-3", register_time=TIME)] * (2 if fault == "rebuilt" else 1)
    verdict = {"chain": "CALLS", "intact": True, "other_anchors": int(fault == "rebuilt")}
    current = header(node=name, leader="" if fault == "no quorum" else "node-1")
    current.staleness.FromSeconds(1)
    for module, method, fields in (
        (audit_pb2, "AuditService/QueryAudit", {"records": [record]}),
        (audit_pb2, "AuditService/GetAuditHead", {"calls": {"length": number}}),
        (audit_pb2, "AuditService/ListAnchors", {"keys": keys}),
        (audit_pb2, "AuditService/VerifyAudit", {"verdicts": [verdict]}),
        (qkd_pb2, "QkdService/ListLinkAlarms", {}),
        (cluster_pb2, "ClusterService/Seal", {"seal": {"sealed": True}}),
        (cluster_pb2, "ClusterService/RemoveMember", {}),
        (key_pb2, "KeyService/UpdateKey", {"key": {"name": "keys/k", "deletion_protection": True}}),
    ):
        rpc = method.partition("/")[2]
        response = getattr(module, f"{rpc}Response")(header=current, **fields)
        node.on(method, getattr(module, f"{rpc}Request"), lambda *_, made=response: made)
    node.on("ClusterService/GetStatus", cluster_pb2.GetStatusRequest, deny)
    node.on("ClusterService/ListMembers", cluster_pb2.ListMembersRequest, deny)
    node.on("KeyService/ListVersions", key_pb2.ListVersionsRequest, deny)
    node.on("KeyService/GetKey", key_pb2.GetKeyRequest, deny)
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
    if fault.endswith("down"):
        await cluster.stop("node-3" if fault == "down" else "node-2")
        profile = replace(profile, timeout_s=patient(1), attempt_timeout_s=patient(1))
    path = write_profile(profile, tmp_path / "profile.toml")
    path.write_text("pin_endpoints = true\n" * (fault == "pinned") + path.read_text())
    arguments = line.split() + [str(tmp_path / "export")] * line.endswith("export")
    done = await asyncio.to_thread(CliRunner().invoke, main, ["--profile", str(path), *arguments])
    assert (done.exit_code, text in done.output, bool(done.stderr)) == (code, True, fault != "none"), done.output


def fail_to_read(path):
    """A link to itself gives an error even to root."""
    path.unlink(missing_ok=True)
    path.symlink_to(path.name)


def mistype(path):
    path.write_text("[[credentials]\n")


def inflate(path):
    os.truncate(path, 5 << 30)


NODE_CASES = [
    # The check, the file, its fault, and a part of what the check says.
    (list_unusable_files, "xks.toml", mistype, "earlier credentials are still accepted"),
    (list_unusable_files, "xks.toml", fail_to_read, "earlier credentials are still accepted"),
    (list_unusable_files, "psks.txt", mistype, "earlier keys are still accepted"),
    (list_unusable_files, "psks.txt", fail_to_read, "earlier keys are still accepted"),
    (list_unusable_files, "partner.pem", fail_to_read, "unknown when it expires"),
    (list_unusable_files, "partner.pem", mistype, "unknown when the one in use expires"),
    (errors, "partner.pem", fail_to_read, "partner.pem: cannot be read"),
    (errors, "partner.pem", inflate, "partner.pem: cannot be read"),
    (errors, "data", fail_to_read, "Too many levels of symbolic links"),
    (check_secret_files, "seal.key", fail_to_read, "cannot tell whether its data disk also holds the seal's key"),
]


@pytest.fixture
def home(tmp_path):
    bootstrap_cluster(tmp_path / "example", ClusterSpec("example", [InitialNode("n", "127.0.0.1")], "example"))
    return tmp_path / "example/n"


@pytest.mark.parametrize(("check", "file", "spoil", "text"), NODE_CASES)
def test_a_node_reports_what_it_cannot_read(home, check, file, spoil, text):
    for name in ("xks.toml", "psks.txt"):
        (home / name).touch(0o600)
    shutil.copy(home / "ca.pem", home / "partner.pem")
    partner = {"kme_url": "https://127.0.0.1:9301", "kme_id": "k", "sae_id": "b", "local_sae_id": "a"}
    sections = {
        "integrations": {"xks": {"listen": "127.0.0.1:8443", "credentials_file": "xks.toml"}},
        "northbound": {"saes": ["router"], "psk_file": "psks.txt", "skip": {"listen": "127.0.0.1:8444"}},
        "partners": [
            partner | {"id": "bank", "ca": "ca.pem", "certificate": "partner.pem", "private_key": "node.key"}
        ],
    }
    overlay_file(home / "node.toml", {"node": sections}, "node")
    config = load(home / "node.toml")
    assert text not in "\n".join(check(config))
    spoil(home / file)
    assert text in "\n".join(check(config))


def test_a_read_error_does_not_discard_the_certificate_of_an_interrupted_renewal(home):
    tls = load(home / "node.toml").tls
    certificate = tls.certificate.read_bytes()
    tls.certificate.rename(pair_files._temporary_path(tls.certificate))
    key = tls.private_key.rename(home / "away")
    tls.private_key.mkdir()
    pair_files.recover_replacement(tls)
    tls.private_key.rmdir()
    key.rename(tls.private_key)
    pair_files.recover_replacement(tls)
    assert tls.certificate.read_bytes() == certificate


def fail_like_a_disk(*_):
    raise OSError(errno.EIO, "Input/output error")


@pytest.mark.node
async def test_status_warns_until_the_node_has_marked_its_bootstrap(tmp_path, monkeypatch):
    async def read_warning():
        return node.node.base.rejoining.warning

    async def is_quiet():
        return not await read_warning()

    monkeypatch.setattr(rejoining, "save_mark", fail_like_a_disk)
    async with local_node(tmp_path) as node:
        assert "may bootstrap a new cluster" in await eventually(read_warning)
        monkeypatch.undo()
        await eventually(is_quiet)


@pytest.mark.node
def test_the_cursor_does_not_pass_audit_records_that_missed_the_disk(tmp_path, monkeypatch, capfd):
    fsync = os.fsync
    monkeypatch.setattr(os, "fsync", lambda fd: fail_like_a_disk() if fd == sys.stdout.fileno() else fsync(fd))
    with MemoryServer() as server, server.client("payments") as kms:
        kms.create_key("k")
        with pytest.raises(OSError, match="Input/output"):
            Follower(kms, AuditChain.MUTATIONS, None, tmp_path / "cursor").poll()
        printed = capfd.readouterr().out.splitlines()
        monkeypatch.undo()
        Follower(kms, AuditChain.MUTATIONS, None, tmp_path / "cursor").poll()
    assert next(line for line in printed if line.startswith('{"n"')) in capfd.readouterr().out
