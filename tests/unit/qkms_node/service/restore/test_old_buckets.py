"""A copy that deletes nothing keeps every small file. A restore reads those only if their joined file fails."""

import os
import subprocess
from collections import defaultdict
from pathlib import Path

import pytest

from one_node.backup_site import BackupSite
from one_node.local_node import local_node
from other_servers.other_programs import program
from qkms.backups.parts import PartIndex, name_part, parse_part
from qkms.backups.segment_files import read_segment
from qkms_client import AsyncClient
from qkms_client.backups.segments import Run

pytestmark = [pytest.mark.node, pytest.mark.slow]

FETCH = Path(__file__).parents[5] / "examples/kubernetes/fetch-offsite"


def join(paths):
    """Writes one file for the parts of each log, and returns the parts that those files replace."""
    logs = defaultdict(list)
    for part in sorted(map(parse_part, paths)):
        logs[part.stem].append(part)
    for stem, parts in logs.items():
        path = parts[0].path
        header = read_segment(path).preamble if path.suffix == ".segment" else b""
        content = header + b"".join(each.path.read_bytes().removeprefix(header) for each in parts)
        name_part(path.parent, stem, parts[0].first, parts[-1].last, path.suffix).path.write_bytes(content)
    return {each.path for parts in logs.values() if len(parts) > 1 for each in parts}


@pytest.mark.parametrize("fault", ["none", "damaged", "cut", "rejected"])
async def test_small_files_are_opened_only_if_they_are_needed(tmp_path, monkeypatch, fault):
    async def create(*names):
        for name in names:
            await site.kms.create_key(name)
            await site.wait_until_written()
            await site.wait_until_copied(f"keys/{name}".encode())

    site = BackupSite(tmp_path, monkeypatch)
    async with site.run():
        await site.start()
        await create("a", "b")
        old_audit = site.list_audit()
        backup = await site.wait_for_backup(site.pass_interval)
        await create("c", "d", "e")
    small = join(site.list_segments()) | join(old_audit)
    assert {path.suffix for path in small} == {".segment", ".jsonl"}
    joined = max(set(site.list_segments()) - small, key=lambda path: read_segment(path).last.revision)
    content = joined.read_bytes()
    if fault == "damaged":
        at = len(content) - read_segment(joined).last.size - 20
        joined.write_bytes(content[:at] + bytes([content[at] ^ 1]) + content[at + 1 :])
    elif fault == "cut":
        joined.write_bytes(content[: len(content) // 2])
    elif fault == "rejected":
        unwrap = Run.unwrap_key
        monkeypatch.setattr(
            Run, "unwrap_key", lambda run, key: bytes(32) if run.segment.path == joined else unwrap(run, key)
        )

    opened = set()
    real_open = Path.open
    monkeypatch.setattr(Path, "open", lambda path, *how, **more: opened.add(path) or real_open(path, *how, **more))
    async with local_node(tmp_path / "new") as node, AsyncClient(node.profile()) as kms:
        await node.node.wait_root()
        with backup.open("rb") as file:
            later = {
                "segments": site.folder / "segments",
                "audit": [site.folder / "audit"],
                "ignore_signature": True,
            }
            restored = await kms.restore_backup(file, "node-1", shares=site.shares.texts[:2], **later)
    assert restored.key_count == 5
    assert opened.isdisjoint(small) == (fault == "none")


def test_the_script_fetches_the_files_that_a_restore_reads(tmp_path):
    (segments := tmp_path / "bucket/segments").mkdir(parents=True)
    (segments.parent / "one.backup").touch()
    (segments / "of@an-old-release.segment").touch()
    for stem in ("log", "log@1.ab", "other"):
        for first, last in (
            (1, 1),
            (1, 2),
            (1, 9),
            (2, 2),
            (8, 9),
            (8, 10),
            (10, 10),
            (12, 12),
            (13, 13),
            (12, 13),
        ):
            name_part(segments, stem, first, last, ".segment").path.touch()
    variables = f"# from Windows\r\nRCLONE_CONFIG_B_TYPE=alias \r\n\r\nRCLONE_CONFIG_B_REMOTE={segments.parent}\t"
    (tmp_path / "offsite.env").write_text(variables)

    def fetch(folder, **more):
        environment = {"PATH": f"{Path(program('rclone')).parent}:{os.defpath}", **more}
        subprocess.run(
            [FETCH, "offsite.env", "b:", folder, "--config="], cwd=tmp_path, env=environment, check=True
        )
        return {path.name for path in (tmp_path / folder / "segments").iterdir()}

    read = set()
    PartIndex(segments, "", ".segment").visit(lambda path: read.add(path.name) or True)
    assert fetch("copy") == read
    assert (len(read), len(fetch("all", ALL="1"))) == (10, 31)
