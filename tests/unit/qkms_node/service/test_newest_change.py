"""A backup folder that cannot be read is unknown, and never counts as empty."""

import errno
import json
import re
import threading
from contextlib import nullcontext
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from one_node import local_node
from qkms.backups.parts import name_part
from qkms.crypto.backup import preamble
from qkms.fs import lookup
from qkms.pki.development import DevelopmentPki, Identity
from qkms.v1 import cluster_pb2 as pb
from qkms_node.config.backup import BackupSection
from qkms_node.ledger.members.records import SettingsRecord
from qkms_node.ledger.state import Refusal
from qkms_node.service import newest_change
from qkms_node.service.cluster.bootstrap_mark import explain_no_bootstrap
from qkms_node.service.disasters.failover import explain_newer_backups
from qkms_node.service.folder_identity import FolderIdentity
from qkms_node.service.restore.safeguards import require_no_loss
from qkms_node.service.restore.successors import Deployment


@pytest.fixture
def config(tmp_path):
    made = local_node.config(tmp_path, DevelopmentPki(tmp_path / "pki").issue(Identity("node", "node-1")), ())
    return replace(made, backup=BackupSection(dir=tmp_path / "backups"))


def restore(config, folders=None, **options):
    settings = {node: SettingsRecord("", (), "", folder_revision=last) for node, last in (folders or {}).items()}
    new = Deployment({}, settings, SimpleNamespace(witnesses={"witness"}))
    report = pb.RestoreReport(cluster_id=config.cluster.id, revision=7)
    require_no_loss(config, new, report, pb.RestoreOptions(**options))


def require_refusals(config, cause):
    assert cause in explain_no_bootstrap(config)
    assert cause in explain_newer_backups(config, None)
    assert "--yes --ignore-unreadable-backups" in explain_newer_backups(config, None)
    assert explain_newer_backups(config, None, ignores_unreadable=True) == ""
    with pytest.raises(Refusal) as refusal:
        restore(config)
    assert cause in refusal.value.message
    assert "it is unknown" in refusal.value.message
    restore(config, ignore_newer_backups=True)
    restore(config, ignore_unreadable_backups=True)
    with pytest.raises(Refusal) as refusal:
        restore(config, {"node-2": 8}, ignore_unreadable_backups=True)
    assert "node-2 has later changes" in refusal.value.message
    assert newest_change.read_last_revisions(config, config.backup.dir) == {config.cluster.id: -1}


@pytest.mark.parametrize("content", ["no folder", "nothing", "damaged files"])
def test_a_folder_without_changes_stops_no_recovery(config, content):
    if content != "no folder":
        (config.backup.dir / "segments").mkdir(parents=True)
    if content == "damaged files":
        (config.backup.dir / f"{config.cluster.id}-20270101T000000Z-r9-node-1.backup").write_bytes(b"damaged")
        (config.backup.dir / f"segments/{config.cluster.id}@0@000000000001-000000000001.segment").touch()
    assert explain_no_bootstrap(config) == ""
    assert explain_newer_backups(config, None) == ""
    restore(config)


def test_the_folders_of_the_other_nodes_count_too(config):
    restore(config, {"node-1": -1, "node-2": 7, "node-3": 0, "witness": 9})
    for folders, cause in (
        ({"node-2": 8, "node-3": 9}, "node-3 has later"),
        ({"node-2": 9, "node-3": 3}, "node-2 has later"),
        ({"node-2": -1, "node-3": 9}, "node-3 has later"),
        ({"node-2": -1, "node-3": 7}, "unknown .* node-2"),
    ):
        with pytest.raises(Refusal) as refusal:
            restore(config, folders)
        assert re.search(cause, refusal.value.message)
        restore(config, folders, ignore_newer_backups=True)


def test_an_unreadable_folder_is_unknown_under_another_cluster_name_too(config):
    new = Deployment(
        {}, {"node-2": SettingsRecord("", (), "", folder_revision=-1)}, SimpleNamespace(witnesses=set())
    )
    with pytest.raises(Refusal) as refusal:
        require_no_loss(config, new, pb.RestoreReport(cluster_id="lost", revision=7), pb.RestoreOptions())
    assert "unknown which changes the backup folder of node-2 has" in refusal.value.message


@pytest.mark.parametrize(
    ("name", "may_weaken", "is_accepted", "is_refused"),
    [
        ("access", True, False, True),
        ("access", True, True, False),
        ("access", False, False, False),
        ("limits", True, False, False),
    ],
)
def test_only_access_that_may_be_wider_must_be_accepted(config, name, may_weaken, is_accepted, is_refused):
    report = pb.RestoreReport(cluster_id=config.cluster.id)
    report.differences.add(name=name, may_weaken=may_weaken, nodes=["node-1"])
    options = pb.RestoreOptions(accept_differences=is_accepted, ignore_newer_backups=True)
    with pytest.raises(Refusal) if is_refused else nullcontext():
        require_no_loss(config, Deployment({}, {}, SimpleNamespace(witnesses=set())), report, options)


def write_folder(config, methods, *, cluster="", unrecorded=0):
    """Writes a backup, and the audit records of the revisions from 1 on, except for the last `unrecorded`."""
    cluster = cluster or config.cluster.id
    (audit := config.backup.dir / "audit").mkdir(parents=True, exist_ok=True)
    header = pb.BackupHeader(cluster_id=cluster, revision=len(methods)).SerializeToString()
    (config.backup.dir / f"{cluster}-20270101T000000Z-r{len(methods)}-node-1.backup").write_bytes(preamble(header))
    lines = [
        json.dumps({"revision": n, "time_ms": 0, "principal": "alice", "method": method, "resource": "keys/a\n"})
        for n, method in enumerate(methods[: len(methods) - unrecorded], 1)
    ]
    name_part(audit, f"{cluster}@0@set@node-1", 1, len(lines), ".jsonl").path.write_text("\n".join([*lines, ""]))


def test_bookkeeping_is_no_change_and_a_refusal_names_the_others(config):
    write_folder(
        config, ["create_key", "rotate_key", "anchor_audit", "disable_key", "anchor_audit", "mark_branch"]
    )
    assert explain_newer_backups(config, None, 4) == ""
    refusal = explain_newer_backups(config, None, 1, ignores_unreadable=True)
    assert re.findall(r"(?m)^  .* UTC  (\w+) keys/a.* by alice$", refusal) == ["rotate_key", "disable_key"]
    assert newest_change.read_last_revisions(config, config.backup.dir) == {config.cluster.id: 4}


def test_a_revision_that_the_audit_log_lacks_is_a_change(config):
    write_folder(config, ["create_key", "anchor_audit", "anchor_audit"], unrecorded=1)
    assert "lacks the newest" in explain_newer_backups(config, None, 2)
    assert explain_newer_backups(config, None, 3) == ""


def test_the_other_nodes_folders_count_under_another_cluster_name_too(config):
    write_folder(config, ["create_key"] * 8, cluster="lost")
    found = newest_change.read_last_revisions(config, config.backup.dir)
    assert found == {config.cluster.id: 0, "lost": 8}
    settings = SettingsRecord("", (), "", folder_revision=0, other_revisions=(("lost", 8),))
    new = Deployment({}, {"node-2": settings}, SimpleNamespace(witnesses=set()))
    with pytest.raises(Refusal) as refusal:
        require_no_loss(
            replace(config, backup=None), new, pb.RestoreReport(cluster_id="lost", revision=7), pb.RestoreOptions()
        )
    assert "node-2 has later changes" in refusal.value.message


def test_an_unreadable_file_hides_no_newer_change(config):
    write_folder(config, ["create_key", "disable_key"])
    loop = config.backup.dir / f"{config.cluster.id}-20260101T000000Z-r1-node-1.backup"
    loop.symlink_to(loop)
    assert "disable_key" in explain_newer_backups(config, None, 1, ignores_unreadable=True)
    assert "it is unknown" in explain_newer_backups(config, None, 2)


def test_a_folder_that_hangs_is_unknown(config, monkeypatch):
    released = threading.Event()
    monkeypatch.setattr(newest_change, "PATIENCE_S", 0.01)
    monkeypatch.setattr(lookup, "list_folder", lambda *_: released.wait() and [])
    try:
        require_refusals(config, "it has not answered")
    finally:
        released.set()


def test_a_folder_that_fails_is_unknown(config):
    config.backup.dir.symlink_to(config.backup.dir)
    with pytest.raises(OSError, match=f"Errno {errno.ELOOP}") as error:
        config.backup.dir.stat()
    require_refusals(config, error.value.strerror)


def test_a_bare_mount_point_is_unknown_to_a_node_that_has_used_the_folder(config):
    config.backup.dir.mkdir()
    FolderIdentity(config.backup.dir, config.node).require()
    assert explain_newer_backups(config, None) == ""
    config.backup.dir.rename(config.backup.dir.with_name("unmounted"))
    config.backup.dir.mkdir()
    require_refusals(config, "it may not be mounted")
