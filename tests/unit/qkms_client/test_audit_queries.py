"""Audit queries from the newest record backwards, and by a bare id."""

import asyncio
from datetime import UTC, datetime, timedelta

import pytest

from one_node.local_node import create_key, local_node
from qkms.audit import Head, append, calls_genesis
from qkms_client import AsyncClient, AuditChain
from qkms_client.flows.audit import backwards as audit_backwards
from qkms_node.audit.chain_files import ChainFiles
from qkms_node.audit.segments import segments
from qkms_node.cli.archive_audit import run
from qkms_node.config.sections import AuditSection
from qkms_node.service.audit.anchoring import FOLDER

pytestmark = [pytest.mark.node, pytest.mark.slow]

BEGIN = datetime(2026, 1, 1, tzinfo=UTC)
COUNT = 9_000


async def query(kms, chain=AuditChain.CALLS, **wanted):
    return [record async for record in kms.query_audit(chain, **wanted)]


@pytest.fixture
async def long_log(tmp_path):
    """A client of a node whose calls begin with one record a minute, and the file that holds those."""
    async with local_node(tmp_path) as node:
        folder = node.config.node.data_dir / FOLDER
    for path in segments(folder, "calls"):
        path.unlink()
    files = ChainFiles(folder, "calls", head := Head(0, calls_genesis("test", "node-1")), 1 << 30)
    files.open()
    lines = []
    for number in range(1, COUNT + 1):
        time_ms = int((BEGIN + timedelta(minutes=number)).timestamp() * 1000)
        line, head = append(head, {"time_ms": time_ms, "method": "old", "code": "OK" if number % 700 else "RARE"})
        lines.append(line)
    line, head = append(head, {"time_ms": int(BEGIN.timestamp() * 1000), "method": "audit/resumed", "lost": 3})
    lines.append(line)
    files.write(lines, head)
    files.close()
    async with local_node(tmp_path) as node, AsyncClient(node.profile()) as kms:
        yield kms, segments(folder, "calls")[0]


async def test_newest_first_is_the_reverse_of_oldest_first(long_log):
    kms, _ = long_log
    hours = {"start_time": BEGIN + timedelta(hours=50), "end_time": BEGIN + timedelta(hours=90)}
    for wanted in ({"method": "old"}, {"code": "RARE"}, hours, {"code": "RARE", **hours}):
        forwards = await query(kms, page_size=1_000, **wanted)
        assert forwards
        assert await query(kms, newest_first=True, page_size=7, **wanted) == forwards[::-1]


async def test_a_search_names_a_gap_that_was_recorded_after_the_clock_was_set_back(long_log):
    kms, _ = long_log
    found = await kms.search_audit(AuditChain.CALLS, code="RARE", end_time=BEGIN + timedelta(hours=1))
    assert "node-1 could not record 3 calls before 2026-01-01T00:00:00+00:00" in found.gaps


async def test_before_continues_a_listing(long_log):
    kms, _ = long_log
    found = await query(kms, code="RARE", newest_first=True, before=2_100)
    assert [record.number for record in found] == [1_400, 700]
    assert await query(kms, newest_first=True, before=1) == []
    with pytest.raises(ValueError, match="before needs newest_first"):
        await query(kms, before=5)


async def test_a_time_is_found_without_reading_the_rest(long_log, monkeypatch):
    kms, _ = long_log
    asked = []
    page = audit_backwards.audit_page

    def count(rules, chain, wanted, node, token, size, *others):
        asked.extend([int(token or 0)] if size > 1 else [])
        return page(rules, chain, wanted, node, token, size, *others)

    monkeypatch.setattr(audit_backwards, "audit_page", count)
    start = BEGIN + timedelta(minutes=4_000)
    found = await query(kms, newest_first=True, start_time=start, end_time=start + timedelta(minutes=2))
    assert [record.number for record in found] == [4_001, 4_000]
    assert 3_000 <= min(asked) <= max(asked) <= 5_000


async def test_a_damaged_record_is_returned_once_in_its_place(long_log):
    kms, path = long_log
    path.write_bytes(path.read_bytes().replace(b'{"n":4500,', b'{"n":1000,'))
    forwards = await query(kms, code="RARE")
    assert any(record.damage for record in forwards)
    assert await query(kms, code="RARE", newest_first=True, page_size=1) == forwards[::-1]


async def test_newest_first_ends_at_the_archive(tmp_path):
    async with (
        local_node(tmp_path, audit=AuditSection(rotate_bytes=4_096)) as node,
        AsyncClient(node.profile()) as kms,
    ):
        for _ in range(40):
            await kms.random_bytes(1)
        await asyncio.to_thread(run, node.config, tmp_path / "archive", 0)
        await kms.random_bytes(1)
        numbers = [record.number for record in await query(kms, newest_first=True, page_size=2)]
        oldest = (await query(kms))[0].number
        assert oldest > 1
        assert numbers == list(range(numbers[0], oldest - 1, -1))


@pytest.mark.parametrize("newest_first", [False, True])
async def test_a_bare_id_finds_the_key_and_its_versions(tmp_path, newest_first):
    async with local_node(tmp_path) as node, AsyncClient(node.profile()) as kms:
        async with node.channel() as channel:
            await create_key(channel, "payments")
        await kms.create_key("payments-eu")
        await kms.rotate_key("payments")
        await kms.disable_version("payments", 1)
        found = await query(kms, AuditChain.MUTATIONS, resource="payments", newest_first=newest_first)
        assert {record.resource for record in found} >= {"keys/payments", "keys/payments/versions/1"}
        assert not [record for record in found if "payments-eu" in record.resource]
        exact = await query(kms, AuditChain.MUTATIONS, resource="keys/payments", newest_first=newest_first)
        assert {record.resource for record in exact} == {record.resource for record in found}
