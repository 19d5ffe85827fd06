"""Old audit files move into an archive, and the chain stays provable from there to the signed head."""

import asyncio
import gzip
from pathlib import Path

import pytest

from ledgers.ledger_world import seeded
from one_node.local_node import local_node
from qkms.audit import AuditBroken, Head, append, calls_genesis, check_chain
from qkms_client import AsyncClient
from qkms_client.errors import HistoryCompacted
from qkms_client.types.access import AuditChain
from qkms_node.audit.archive import RECORD, archive, chain_start, delete_archived
from qkms_node.audit.chain_files import ChainFiles
from qkms_node.audit.segments import segments
from qkms_node.audit.spool import STEM, Spool
from qkms_node.cli.archive_audit import run
from qkms_node.config.sections import AuditSection
from qkms_node.ledger.access import audit

pytestmark = pytest.mark.node

START = Head(0, calls_genesis("c", "node-1"))
LATER = 1e12


async def test_a_running_node_continues_from_the_archive(tmp_path: Path) -> None:
    archived = tmp_path / "archive"
    async with (
        local_node(tmp_path, audit=AuditSection(rotate_bytes=4_096)) as node,
        AsyncClient(node.profile()) as kms,
    ):
        for _ in range(40):
            await kms.random_bytes(1)  # unlike a status, on disk before the answer, and so in files of 4 KiB
        await kms.anchor_audit("node-1")
        moved = await asyncio.to_thread(run, node.config, archived, 0)
        assert not moved.startswith("0 files")
        assert [verdict.problem for verdict in await kms.verify_audit("node-1")] == ["", ""]
        left = [record async for record in kms.query_audit(AuditChain.CALLS, node="node-1")]
        old = [
            line
            for path in sorted((archived / "node-1").glob("calls-*"))
            for line in gzip.decompress(path.read_bytes()).splitlines()
        ]
        assert left[0].number == len(old) + 1
        whole = [*old, *(record.line for record in left)]
        start = Head(0, calls_genesis("test", "node-1"))
        assert check_chain(start, whole).length == len(whole)


async def test_a_reader_learns_that_the_next_records_were_archived(tmp_path: Path) -> None:
    async with (
        local_node(tmp_path, audit=AuditSection(rotate_bytes=4_096)) as node,
        AsyncClient(node.profile()) as kms,
    ):
        for _ in range(40):
            await kms.random_bytes(1)
        reading = kms.query_audit(AuditChain.CALLS, node="node-1", page_size=5)
        assert (await anext(reading)).number == 1
        await asyncio.to_thread(run, node.config, tmp_path / "archive", 0)
        with pytest.raises(HistoryCompacted, match=r"records 6 to .* were archived"):
            assert [record.number async for record in reading] == [2, 3, 4, 5]


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    """Nine calls in files of three."""
    files = ChainFiles(tmp_path / "audit", "calls", START, 200)
    files.open()
    for _ in range(9):
        line, head = append(files.head, {"code": "OK", "method": "x" * 30})
        files.write([line], head)
    files.close()
    assert len(segments(tmp_path / "audit", "calls")) > 2
    (tmp_path / "archive").mkdir()
    return tmp_path / "audit"


def moved(folder: Path, before_s: float = LATER) -> list[str]:
    copies = archive(folder, "calls", folder.parent / "archive", before_s, chain_start(folder, START))
    return [copy.name.removesuffix(".gz") for copy in copies]


def test_an_interrupted_move_is_completed(folder: Path) -> None:
    names = [path.name for path in segments(folder, "calls")]
    first = segments(folder, "calls")[0]
    content = first.read_bytes()
    assert moved(folder, before_s=0) == [], "the files are too new"
    assert moved(folder) == names[:-1]
    first.write_bytes(content)  # as after a crash before its removal
    assert moved(folder) == names[:1]
    assert [path.name for path in segments(folder, "calls")] == names[-1:]
    assert moved(folder) == []


@pytest.mark.parametrize("firsts", [(1,), (1, 500), (500,)])
def test_a_rebuilt_node_moves_its_earlier_chain_aside(folder: Path, firsts) -> None:
    target = folder.parent / "archive"
    earlier = {f"calls-{first:012d}.jsonl.gz": gzip.compress(b"call %d" % first) for first in firsts}
    for name, content in earlier.items():
        (target / name).write_bytes(content)
    names = moved(folder)
    assert [path.stem for path in segments(target, "calls")] == names
    assert {path.name: path.read_bytes() for path in target.glob("until-*/*")} == earlier
    assert len(list(delete_archived(target, "calls", LATER))) == len(names) + len(earlier)


def test_a_damaged_file_stays(folder: Path) -> None:
    damaged = segments(folder, "calls")[1]
    damaged.write_bytes(damaged.read_bytes().replace(b"OK", b"KO", 1))
    with pytest.raises(AuditBroken):
        moved(folder)
    assert segments(folder, "calls")[0] == damaged


def test_a_node_that_began_with_a_snapshot_archives_its_files(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(audit, "AUDIT_HISTORY", 20)
    world = seeded()
    spool = Spool(tmp_path / "audit", 4_096, batch=8)
    spool.start()
    for number in range(100):
        world.create(f"k{number}")
        if number > 50:
            spool.follow(world.state)
    files = segments(tmp_path / "audit", STEM)
    assert [path.stat().st_size > 0 for path in files[:2]] == [False, True], (
        "records before the snapshot are missing"
    )
    (tmp_path / "archive").mkdir()
    copies = list(archive(tmp_path / "audit", STEM, tmp_path / "archive", LATER, None))
    assert [copy.name for copy in copies] == [f"{path.name}.gz" for path in files[1:-1]]
    assert segments(tmp_path / "audit", STEM) == files[-1:]


def test_without_its_record_the_archived_calls_count_as_missing(folder: Path) -> None:
    moved(folder)
    assert chain_start(folder, START).length > 0
    (folder / RECORD).write_text("{")
    assert chain_start(folder, START) == START
