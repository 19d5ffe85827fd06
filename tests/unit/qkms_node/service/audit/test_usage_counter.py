"""The usage table counts each call of a real log once, and never claims a period that it lacks."""

import asyncio
import shutil
import sqlite3

import pytest

from qkms.audit import Head, calls_genesis
from qkms_node.audit import tally
from qkms_node.audit.call_log import CallLog
from qkms_node.audit.chain_files import ChainFiles
from qkms_node.audit.segments import segments
from qkms_node.audit.usage_table import FILE_NAME, UsageTable, Wanted
from qkms_node.service.audit import usage_counter
from qkms_node.service.audit.usage_counter import UsageCounter


class Node:
    """A log and its counter, with a clock that each record advances by a second."""

    def __init__(self, folder):
        self.folder = folder
        self.now_ms = 1_000
        self.log = None

    def start(self, **table):
        if self.log is not None:
            self.log.close()
        files = ChainFiles(self.folder, "calls", Head(0, calls_genesis("c", "n")), 1)
        self.log = CallLog(files, "n", True, lambda: self.now_ms, asyncio.get_running_loop())
        self.log.start()
        self.counter = UsageCounter(self.log, UsageTable(self.folder, **table), lambda: self.now_ms)

    async def call(self, key="pay", times=1, **fields):
        self.now_ms += 1_000
        record = {"time_ms": self.now_ms, "principal": "shop", "method": "Decrypt", "code": "OK"}
        record |= {"versions": (f"keys/{key}/versions/1",)} | fields
        await self.log.write([{name: value for name, value in record.items() if value is not None}] * times)

    def read(self, **wanted):
        (rows, _), self.coverage = self.counter.read([], lambda table: table.select(Wanted(**wanted), None, 100))
        return rows

    def count(self):
        return sum(row.calls for row in self.read())


@pytest.fixture
async def node(tmp_path):
    started = Node(tmp_path / "audit")
    started.start()
    yield started
    started.log.close()


async def test_a_row_has_the_first_and_last_call_and_the_failures(node):
    await node.call(times=3)
    node.read()
    await node.call(code="VERSION_DISABLED")
    await node.call(code="PERMISSION_DENIED")
    assert node.read() == [("pay", 1, "shop", "Decrypt", 2_000, 3_000, 4, 1)]
    assert (node.coverage.since_ms, node.coverage.problem) == (1_000, "")


async def test_a_crash_neither_loses_nor_doubles_calls(node):
    await node.call()
    node.read()
    await node.call(times=2)
    node.start()
    await node.call()
    assert [node.count(), node.count(), node.coverage.since_ms] == [4, 4, 1_000]


async def test_rows_outlive_the_log(node):
    for _ in range(3):
        await node.call()
    node.read()
    for path in segments(node.folder, "calls")[:-1]:
        path.unlink()
    node.start()
    assert (node.count(), node.coverage.since_ms) == (3, 1_000)


@pytest.mark.parametrize("harm", ["deleted", "altered"])
async def test_a_gap_in_uncounted_records_moves_the_beginning(node, harm):
    await node.call()
    node.read()
    for _ in range(3):
        await node.call()
    path = segments(node.folder, "calls")[1]
    if harm == "deleted":
        path.unlink()
    else:
        path.write_bytes(b"damaged\n")
    node.start()
    assert (node.count(), node.coverage.since_ms) == (3, 4_000)


@pytest.mark.parametrize("is_restarted", [False, True])
async def test_calls_that_were_not_recorded_move_the_beginning(node, is_restarted):
    await node.call()
    node.now_ms = 9_000
    node.log.write_now([{"method": "audit/resumed", "lost": 5}])
    if is_restarted:
        node.start()
    assert (node.count(), node.coverage.since_ms) == (1, 9_000)


@pytest.mark.parametrize("content", [None, b"not a database" * 100])
async def test_a_missing_or_damaged_table_is_rebuilt_from_the_log(node, content):
    await node.call(times=2)
    node.read()
    (node.folder / FILE_NAME).unlink()
    if content:
        (node.folder / FILE_NAME).write_bytes(content)
    assert (node.count(), node.coverage.since_ms) == (2, 2_000)


async def test_a_failed_write_is_made_up_for(node):
    node.read()
    await node.call()
    path = node.folder / FILE_NAME
    saved = path.rename(path.with_suffix(".saved"))
    path.mkdir()
    with pytest.raises(sqlite3.OperationalError):
        node.read()
    path.rmdir()
    saved.rename(path)
    await node.call()
    assert (node.count(), node.coverage.since_ms) == (2, 1_000)


async def test_a_replaced_log_keeps_the_rows_but_not_the_period(node):
    await node.call(times=5)
    node.read()
    node.log.close()
    for path in segments(node.folder, "calls"):
        path.unlink()
    shutil.rmtree(node.folder / "summaries", ignore_errors=True)
    node.start()
    await node.call()
    assert (node.count(), node.coverage.since_ms) == (6, 3_000)


async def test_a_long_log_of_an_earlier_release_is_counted_in_steps_without_versions(node, monkeypatch):
    monkeypatch.setattr(usage_counter, "STEP_RECORDS", 2)
    for action in ("crypto.decrypt", "crypto.decrypt", "keys.get", "crypto.decrypt"):
        await node.call(versions=None, decisions=[(action, "pay", True, "rule")])
    await node.call("typo", versions=None, decisions=[("crypto.decrypt", "typo", True, "")], code="KEY_NOT_FOUND")
    node.start()
    await node.call()
    node.read()
    assert "still counting" in node.coverage.problem
    while node.counter.is_behind:
        node.read()
    assert [(row.key_id, row.version, row.calls) for row in node.read()] == [("pay", 0, 3), ("pay", 1, 1)]
    assert [row.version for row in node.read(key_id="pay", version=2)] == [0]
    assert (node.coverage.since_ms, node.coverage.problem) == (2_000, "")


async def test_a_full_tally_is_read_from_the_log(node, monkeypatch):
    monkeypatch.setattr(tally, "MAX_KINDS", 2)
    for number in range(9):
        await node.call(f"key-{number}")
    assert [row.calls for row in node.read()] == [1] * 9


async def test_a_full_table_drops_the_oldest_rows_and_says_so(node):
    node.start(max_rows=10)
    for number in range(11):
        await node.call(f"key-{number:02}")
    assert [row.key_id for row in node.read()] == [f"key-{number:02}" for number in range(2, 11)]
    assert node.coverage.since_ms == 3_001


async def test_only_a_star_is_a_wildcard(node):
    for key, principal in (("pay", "a?[b]"), ("pay.eu", "axb"), ("paz", "axb")):
        await node.call(key, principal=principal)
    assert [row.key_id for row in node.read(principal="a?[*")] == ["pay"]
    assert [row.key_id for row in node.read(prefix="pay")] == ["pay", "pay.eu"]
    assert [row.key_id for row in node.read(key_id="pay")] == ["pay"]


async def test_the_busiest_are_those_of_the_last_minutes_with_their_refusals(node):
    await node.call(times=50, principal="earlier")
    node.read()
    node.now_ms += usage_counter.RECENT_MS
    await node.call(times=2)
    await node.call(versions=None, count=7, code="RESOURCE_EXHAUSTED")
    loads, since_ms = node.counter.sum_recent()
    assert loads == {("shop", "Decrypt", True): 2, ("shop", "Decrypt", False): 7}
    assert since_ms == 2_000
    assert node.count() == 52


@pytest.mark.parametrize("is_restarted", [False, True])
async def test_a_denied_call_is_no_use_whatever_its_code(node, is_restarted):
    await node.call(code="CANCELLED", decisions=[("crypto.decrypt", "pay", False, "")])
    if is_restarted:
        node.start()
    assert node.read() == []


@pytest.mark.parametrize("step", ["read_progress", "add", "note_removals"])
async def test_a_table_that_is_deleted_during_a_read_is_counted_again(node, monkeypatch, step):
    await node.call(times=3)
    node.read()
    await node.call(times=2)
    node.start()
    original = getattr(UsageTable, step)

    def delete_afterwards(*arguments):
        monkeypatch.setattr(UsageTable, step, original)
        result = original(*arguments)
        (node.folder / FILE_NAME).unlink()
        return result

    monkeypatch.setattr(UsageTable, step, delete_afterwards)
    assert node.count() == 5
