"""The budget compresses and deletes audit files, and what remains can be read and verified."""

import asyncio
import gzip
import itertools
import json
import os
import shutil
import time
from contextlib import suppress

import pytest

from basics.eventually import eventually
from one_node.local_node import local_node
from qkms.audit import Head, calls_genesis, check_chain
from qkms_client import AsyncClient, AuditChain, batch, errors
from qkms_client.flows.audit import queries as flows
from qkms_node.audit.archive import chain_start, compress
from qkms_node.audit.budget import LOW_BYTES
from qkms_node.audit.call_log import CallLog
from qkms_node.audit.chain_files import ChainFiles
from qkms_node.audit.segments import lines_after, segments
from qkms_node.audit.spool import Spool
from qkms_node.cli.archive_audit import run
from qkms_node.config.sections import AuditSection
from qkms_node.service.audit.filters import Filter
from qkms_node.service.audit.reader import call_page
from qkms_node.service.audit.retention import Retention
from qkms_node.service.audit.verifier import verify_calls

MIB = 1 << 20
GENESIS = Head(0, calls_genesis("c", "node-1"))


class Crash(BaseException):
    pass


def start(folder, **settings):
    """What a node does with its audit folder at a start."""
    calls = CallLog(ChainFiles(folder, "calls", chain_start(folder, GENESIS), MIB // 4), "node-1", True, int, None)
    calls.files.open()
    return calls, Retention(AuditSection(**settings), calls, Spool(folder, MIB), time.time)


def fill(calls, files):
    """Random text, so that a compressed file takes a seventh of the smallest budget."""
    for _ in range(files):
        calls.write_now([{"method": os.urandom(14_000).hex()} for _ in range(10)])


def verify(folder, calls):
    return verify_calls(folder, "c", chain_start(folder, GENESIS), calls.files.head, {}, [])


def test_the_chain_verifies_and_names_each_deletion_after_a_crash_at_any_step(tmp_path, monkeypatch):
    calls, _ = start(tmp_path / "full", max_bytes=MIB)
    fill(calls, 8)
    for path in segments(tmp_path / "full", "calls")[:-2]:
        compress(path)
    for crash_at in itertools.count():
        folder = shutil.copytree(tmp_path / "full", tmp_path / str(crash_at))
        steps = itertools.count(-crash_at)
        calls, retention = start(folder, max_bytes=MIB)

        def crash_before(real, steps=steps):
            def step(*arguments, **options):
                if next(steps) >= 0:
                    raise Crash
                return real(*arguments, **options)

            return step

        with monkeypatch.context() as patch:
            for name in ("fsync", "fdatasync", "rename", "unlink", "utime", "write"):
                patch.setattr(os, name, crash_before(getattr(os, name)))
            try:
                retention.step()
                break
            except Crash:
                calls.files.close()
        calls, retention = start(folder, max_bytes=MIB)
        assert verify(folder, calls).problem == ""
        retention.step()
        verdict = verify(folder, calls)
        assert (verdict.problem, retention.failure) == ("", "")
        assert MIB // 2 < sum(path.stat().st_size for path in folder.iterdir()) <= MIB
        records = [json.loads(line.text) for line in lines_after(folder, "calls", 0)]
        ranges = [each["metadata"] for each in records if each["method"] == "audit/deleted"]
        deleted = {number for each in ranges for number in range(int(each["first"]), int(each["last"]) + 1)}
        assert deleted >= set(range(1, verdict.first)) != set()
        assert chain_start(folder, GENESIS).digest.hex() in [each["head"] for each in ranges]
        calls.files.close()
    assert crash_at > 15


def test_a_damaged_file_is_reported_and_does_not_stop_the_budget(tmp_path):
    calls, retention = start(tmp_path, max_bytes=MIB)
    fill(calls, 3)
    retention.step()
    first = segments(tmp_path, "calls")[0]
    first.write_bytes(first.read_bytes()[:1_000])
    assert first.name in verify(tmp_path, calls).problem
    found = []
    after = 0
    while (page := call_page(tmp_path, GENESIS, calls.files.head, after, Filter(), 1)).records:
        found = found + page.records
        after = page.after
    assert [record.fields.n if record.fields else 0 for record in found] == [0, *range(11, 31)]
    fill(calls, 8)
    retention.step()
    assert (first.exists(), retention.failure, verify(tmp_path, calls).problem) == (False, "", "")


def test_without_a_budget_nothing_changes_and_a_warning_has_the_days_left(tmp_path, monkeypatch):
    calls, retention = start(tmp_path)
    fill(calls, 5)
    before = sorted(tmp_path.iterdir())
    disk = shutil.disk_usage(tmp_path)
    retention.step()
    assert retention.list_warnings() == []
    monkeypatch.setattr(shutil, "disk_usage", lambda _: disk._replace(free=LOW_BYTES + 20 * MIB))
    retention.step()
    [warning] = retention.list_warnings()
    assert (warning.kind.code, "in about 5 days" in warning) == ("audit-growing", True)
    assert sorted(tmp_path.iterdir()) == before


@pytest.mark.parametrize("replacement", [None, b"forged\n"])
def test_a_deleted_open_file_is_restored_and_reported(tmp_path, replacement):
    calls, retention = start(tmp_path)
    calls.write_now([{"method": "before"}])
    [path] = segments(tmp_path, "calls")
    path.unlink()
    if replacement:
        path.write_bytes(replacement)
    calls.write_now([{"method": "after"}])
    assert check_chain(GENESIS, path.read_bytes().splitlines()).length == 2
    assert [each.read_bytes() for each in tmp_path.glob("*.replaced-*")] == [replacement] * bool(replacement)
    assert [text.kind.code for text in retention.list_warnings()] == ["audit-file-deleted"]


def test_an_idle_node_notices_a_truncation_and_queries_show_it(tmp_path):
    calls, retention = start(tmp_path)
    calls.write_now([{"method": "before"}])
    segments(tmp_path, "calls")[0].write_bytes(b"")

    def query():
        return call_page(tmp_path, GENESIS, calls.head, 0, Filter(method="before"), 10).records

    assert ["missing" in each.damage for each in query()] == [True]
    calls._write_waiting()
    assert [(each.fields.method, bool(each.damage)) for each in query()] == [("audit/disturbed", True)]
    assert ["truncated" in each for each in retention.list_warnings()] == [True]


def test_records_that_a_full_queue_drops_are_counted_in_the_chain(tmp_path, monkeypatch):
    calls, _ = start(tmp_path)
    monkeypatch.setattr("qkms_node.audit.call_log.MAX_WAITING", 0)
    calls.write([{"method": "dropped", "code": "OK"}], wait=False)
    calls._write_waiting()
    assert b'"method":"audit/resumed","lost":1' in segments(tmp_path, "calls")[0].read_bytes()


def test_the_chain_continues_when_only_an_empty_file_remains(tmp_path):
    calls, _ = start(tmp_path)
    fill(calls, 1)
    head = calls.files.head
    segments(tmp_path, "calls")[0].rename(empty := tmp_path / f"calls-{head.length + 1:012d}.jsonl")
    empty.write_bytes(b"")
    calls.files.open()
    assert calls.files.head == head


async def flood(kms, batches):
    for _ in range(batches):
        for result in await kms.batch([batch.random_bytes(1)] * 250):
            if isinstance(result, Exception):
                raise result


@pytest.mark.node
async def test_compressed_files_are_queried_and_verified_in_ranges(tmp_path, monkeypatch):
    monkeypatch.setattr(flows, "VERIFY_PAGE", 300)
    folder = tmp_path / "data" / "audit"
    async with local_node(tmp_path, audit=AuditSection(max_bytes=MIB)) as node, AsyncClient(node.profile()) as kms:
        await flood(kms, 8)
        await kms.anchor_audit("node-1")

        async def is_compressed():
            return {path.suffix for path in segments(folder, "calls")[:-1]} == {".gz"}

        await eventually(is_compressed)
        records = [record async for record in kms.query_audit(AuditChain.CALLS, page_size=700)]
        assert [record.number for record in records] == list(range(1, len(records) + 1))
        assert {(record.node, record.address, record.damage) for record in records} == {
            ("node-1", "127.0.0.1", "")
        }
        shown = []
        mutations, calls = await kms.verify_audit(progress=lambda *counts: shown.append(counts))
        assert (calls.intact, calls.first_record, calls.anchors, calls.records > 2_000) == (True, 1, 1, True)
        assert [done for done, total in shown if total > 2_000][:6] == list(range(300, 2_000, 300))

        # The last record of a range, the first of the next, and one in between.
        for number in (end - mutations.records for end in (900, 901, 1_000)):
            line = next(lines_after(folder, "calls", number - 1))
            stored = line.path.read_bytes()
            forged = gzip.decompress(stored).replace(line.text, line.text.replace(b'"OK"', b'"KO"'))
            line.path.write_bytes(gzip.compress(forged))
            assert (await kms.verify_audit())[1].broken_record == number
            _, later = await kms.verify_audit(start_time=records[-1].time)
            assert (later.intact, later.first_record > number) == (True, True)
            line.path.write_bytes(stored)


@pytest.mark.node
@pytest.mark.parametrize("token", ["1", "{}", '{"verdicts":[{"chain":"mutations","records":-1,"anchors":0}]}'])
async def test_a_foreign_token_is_refused(tmp_path, token):
    async with local_node(tmp_path) as node, AsyncClient(node.profile()) as kms:
        request = flows.verify_request(0, 0)
        request.page_token = token
        with pytest.raises(errors.InvalidField, match="page_token"):
            await kms._run(flows.verify_page(kms._shared, None, request, None))


@pytest.mark.node
@pytest.mark.slow
async def test_a_minimum_age_refuses_a_flood_but_not_its_investigation(tmp_path, monkeypatch):
    monkeypatch.setattr("qkms_node.service.audit.retention.PERIOD_S", 0.1)
    section = AuditSection(max_bytes=MIB, min_keep_days=1)
    async with local_node(tmp_path, audit=section) as node, AsyncClient(node.profile()) as kms:
        fill(node.node.base.calls, 10)
        await eventually(lambda: asyncio.sleep(0, node.node.base.calls.full))
        with pytest.raises(errors.AuditUnavailable, match="min_keep_days"):
            await kms.random_bytes(1, timeout=1)
        status = await kms.status()
        assert (status.audit_refuses, "audit.max_bytes" in status.audit) == (True, True)
        assert (await anext(kms.query_audit(AuditChain.CALLS))).number == 1
        await asyncio.to_thread(run, node.config, tmp_path / "archive", 0)
        assert await kms.random_bytes(1)


@pytest.mark.node
@pytest.mark.slow
async def test_an_archive_gets_young_files_before_the_budget_deletes_them(tmp_path):
    (archive := tmp_path / "archive").mkdir()
    section = AuditSection(max_bytes=MIB, archive_dir=archive)
    folder = tmp_path / "data" / "audit"

    async def has_room():
        with suppress(FileNotFoundError):
            return sum(path.stat().st_size for path in segments(folder, "calls")) <= 0.75 * MIB

    async with local_node(tmp_path, audit=section) as node, AsyncClient(node.profile()) as kms:
        for _ in range(20):
            node.node.base.calls.write_now([{"method": os.urandom(700).hex()} for _ in range(100)])
            await eventually(has_room)
        assert [verdict.problem for verdict in await kms.verify_audit()] == ["", ""]
    archived = [line.text for line in lines_after(archive / "node-1", "calls", 0)]
    rest = [line.text for line in lines_after(folder, "calls", len(archived))]
    assert len(archived) > 500
    assert check_chain(Head(0, calls_genesis("test", "node-1")), archived + rest).length > 2_000


def test_a_low_disk_spares_the_newest_files_and_is_reported(tmp_path, monkeypatch):
    calls, retention = start(tmp_path, max_bytes=100 * MIB)
    fill(calls, 4)
    os.utime(segments(tmp_path, "calls")[0], (0, 0))
    disk = shutil.disk_usage(tmp_path)._replace(total=1_000 * MIB)
    for free, deleted, codes in ((999, 0, []), (300, 10, ["audit-shortened"]), (150, 40, ["audit-shortened"])):
        monkeypatch.setattr(shutil, "disk_usage", lambda _, free=free: disk._replace(free=free * MIB))
        retention.step()
        assert [each.kind.code for each in retention.list_warnings()] == codes
        assert chain_start(tmp_path, GENESIS).length == deleted


@pytest.mark.node
async def test_a_node_summarizes_its_files_and_a_verification_corrects_a_false_summary(tmp_path, monkeypatch):
    folder = tmp_path / "data" / "audit"
    async with (
        local_node(tmp_path, audit=AuditSection(rotate_bytes=4_096)) as node,
        AsyncClient(node.profile()) as kms,
    ):
        await flood(kms, 2)

        async def find_summary():
            return node.node.base.calls.summaries.find(segments(folder, "calls")[0])

        (await eventually(find_summary)).methods.clear()
        assert len((await kms.search_audit(AuditChain.CALLS, method="RandomBytes")).records) < 500
        await kms.verify_audit()
        shown = []
        monkeypatch.setattr("qkms_client.aio.audit._SEARCH_PAGE", 500)
        found = await kms.search_audit(
            AuditChain.CALLS, method="RandomBytes", progress=lambda *at: shown.append(at)
        )
        assert len(found.records) == 500
        assert (shown[0][0], 500 <= shown[0][1] <= shown[0][2]) == ("node-1", True)


def test_files_that_wait_for_the_archive_stay_while_the_disk_has_room(tmp_path, monkeypatch):
    calls, retention = start(tmp_path / "audit", max_bytes=MIB, archive_dir=tmp_path / "unmounted")
    fill(calls, 20)
    disk = shutil.disk_usage(tmp_path)._replace(total=100 * 1024 * MIB, free=70 * 1024 * MIB)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: disk)
    monkeypatch.setattr("qkms_node.audit.budget.FOLLOWER_S", 0)
    retention.step()
    assert retention.get_stats().deleted == 0
    assert not retention.list_warnings()
    disk = disk._replace(free=319 * MIB)
    retention.step()
    assert retention.get_stats().deleted
    assert [report.kind.code for report in retention.list_warnings()] == ["audit-shortened"]
    assert verify(tmp_path / "audit", calls).problem == ""
