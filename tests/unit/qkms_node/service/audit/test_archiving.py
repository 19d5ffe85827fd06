"""A node archives its old audit files by itself, reports failures, and what is left can be verified."""

import asyncio
import gzip
import os
import time
from pathlib import Path

import httpx
import pytest

from basics.eventually import eventually
from one_node.local_node import LocalNode, config, local_node
from qkms.pki.development import DevelopmentPki, Identity
from qkms_client import AsyncClient
from qkms_client.formats import audit_export
from qkms_client.types.access import AuditChain
from qkms_dev.cluster.ports import free_ports
from qkms_dev.cluster.waits import patient
from qkms_node.audit.archive import delete_archived
from qkms_node.audit.segments import segments
from qkms_node.cli import archive_audit
from qkms_node.config.sections import AuditSection, MetricsSection
from qkms_node.service.audit.archiving import Archiver
from qkms_node.service.audit.logs import build_logs
from qkms_node.service.audit.retention import Retention

pytestmark = pytest.mark.node

SECOND = 1 / 86_400
DAY_S = 86_400


def section(folder: Path, after_days: float = 30) -> AuditSection:
    return AuditSection(rotate_bytes=4_096, archive_dir=folder, archive_after_days=after_days)


async def exported(node: LocalNode, kms: AsyncClient, folder: Path) -> Path:
    """Writes an export, as `qkms audit export` does."""
    heads = [await kms.audit_heads("node-1")]
    (anchors, keys) = await kms.list_anchors()
    for chain, name in ((AuditChain.MUTATIONS, "mutations.jsonl"), (AuditChain.CALLS, "calls-node-1.jsonl")):
        lines = [record.line + b"\n" async for record in kms.query_audit(chain, node="node-1")]
        (folder / name).write_bytes(b"".join(lines))
    audit_export.write_anchors(folder, node.config.cluster.id, keys, anchors, heads)
    return folder / "calls-node-1.jsonl"


async def test_what_is_left_of_an_archive_can_be_verified(tmp_path: Path) -> None:
    archive = tmp_path / "archive"
    export = tmp_path / "export"
    for folder in (archive, export):
        folder.mkdir()
    async with local_node(tmp_path, audit=section(archive)) as node, AsyncClient(node.profile()) as kms:
        for _ in range(60):
            await kms.random_bytes(1)  # unlike a status, on disk before the answer, and so in files of 4 KiB
        await kms.anchor_audit("node-1")
        ledger = node.ledger()
    closed = segments(tmp_path / "data" / "audit", "calls")[:-1]
    for path in closed:
        os.utime(path, (time.time() - 31 * DAY_S,) * 2)

    async def archived() -> list[Path]:
        found = sorted((archive / "node-1").glob("calls-*.gz"))
        return found if len(found) == len(closed) and not any(path.exists() for path in closed) else []

    async with (
        local_node(tmp_path, audit=section(archive), ledger=ledger) as node,
        AsyncClient(node.profile()) as kms,
    ):
        oldest, *rest = await eventually(archived)
        oldest.unlink()
        assert [verdict.problem for verdict in await kms.verify_audit("node-1")] == ["", ""]
        calls = await exported(node, kms, export)
    calls.write_bytes(b"".join(gzip.decompress(path.read_bytes()) for path in rest) + calls.read_bytes())
    verdicts = audit_export.check(export)
    assert [(verdict.intact, verdict.problem) for verdict in verdicts] == [(True, "")] * 2
    assert f"calls-{verdicts[1].first_record:012d}.jsonl.gz" == rest[0].name


async def test_a_missing_archive_is_reported_until_it_is_there(tmp_path: Path) -> None:
    archive = tmp_path / "not mounted" / "audit"
    metrics = MetricsSection(listen=f"127.0.0.1:{free_ports(1)[0]}")

    async with (
        local_node(tmp_path, audit=section(archive, SECOND), metrics=metrics) as node,
        AsyncClient(node.profile()) as kms,
        httpx.AsyncClient(timeout=patient(10)) as http,
    ):

        async def fails(wanted: float) -> bool:
            text = (await http.get(f"http://{metrics.listen}/metrics")).text
            return f"qkms_audit_archive_fails {wanted}" in text

        await eventually(lambda: fails(1.0))
        assert "not mounted" in (await kms.status()).audit
        assert not archive.parent.exists(), "its disk may be missing"
        archive.mkdir(parents=True)
        await eventually(lambda: fails(0.0))
        assert "not mounted" not in (await kms.status()).audit


async def test_no_file_moves_to_the_bare_mount_point_of_an_archive(tmp_path):
    (archive := tmp_path / "archive").mkdir()
    material = DevelopmentPki(tmp_path / "pki").issue(Identity("node", "node-1"))
    settings = config(tmp_path, material, (), audit=section(archive))
    spool, calls = build_logs(settings, lambda: 0, asyncio.get_running_loop())
    archiving = Archiver(settings, time.time, Retention(settings.audit, calls, spool, time.time))
    archiving._step(archive / "node-1")
    archive.rename(tmp_path / "disk")
    archive.mkdir()
    archiving._step(archive / "node-1")
    assert "not the folder that this node has used" in archiving.failure
    with pytest.raises(OSError, match="not the folder"):
        archive_audit.run(settings, archive, 0)
    archive.rmdir()
    (tmp_path / "disk").rename(archive)
    archiving._step(archive / "node-1")
    assert archiving.failure == ""


async def test_a_clock_that_is_ahead_deletes_nothing(tmp_path: Path) -> None:
    material = DevelopmentPki(tmp_path / "pki").issue(Identity("node", "node-1"))
    audit = AuditSection(archive_dir=tmp_path, archive_keep_days=100)
    copy = tmp_path / "node-1" / "calls-000000000001.jsonl.gz"
    copy.parent.mkdir()
    copy.touch()
    written_s = time.time() - 150 * DAY_S
    os.utime(copy, (written_s, written_s))
    ledger_s = [written_s + 50 * DAY_S, time.time()]
    settings = config(tmp_path, material, (), audit=audit)
    spool, calls = build_logs(settings, lambda: 0, asyncio.get_running_loop())
    archiving = Archiver(settings, lambda: ledger_s.pop(0), Retention(audit, calls, spool, time.time))
    for exists in (True, False):
        archiving._step(copy.parent)
        assert (copy.exists(), archiving.failure) == (exists, "")


def test_only_the_oldest_files_are_deleted(tmp_path: Path) -> None:
    copies = [tmp_path / f"calls-{first:012d}.jsonl.gz" for first in (1, 10, 20, 30)]
    for copy, written_s in zip(copies, (100, 900, 200, 950), strict=True):
        copy.touch()
        os.utime(copy, (written_s, written_s))
    assert list(delete_archived(tmp_path, "calls", before_s=500)) == copies[:1]
    assert sorted(tmp_path.iterdir()) == copies[1:], "the rest has no gap"


async def test_an_export_without_its_first_record_is_broken(tmp_path):
    export = tmp_path / "export"
    export.mkdir()
    async with local_node(tmp_path) as node, AsyncClient(node.profile()) as kms:
        for _ in range(3):
            await kms.random_bytes(1)
        await kms.anchor_audit("node-1")
        calls = await exported(node, kms, export)
    assert all(verdict.intact for verdict in audit_export.check(export))
    calls.write_bytes(calls.read_bytes().partition(b"\n")[2])
    assert [verdict.broken_record for verdict in audit_export.check(export) if not verdict.intact] == [1]
