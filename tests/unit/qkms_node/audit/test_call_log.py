"""Records are on disk before their calls go on, and the event loop never waits for the disk."""

import asyncio
import os
import threading
from collections.abc import AsyncIterator
from pathlib import Path
from types import SimpleNamespace

import pytest
import pytest_asyncio

from qkms.audit import Head, check_chain, fields_of
from qkms_node.audit import call_log, writer_thread
from qkms_node.audit.call_log import CallLog
from qkms_node.audit.chain_files import ChainFiles
from qkms_node.audit.segments import lines_after
from qkms_node.errors import QkmsError

START = Head(0, bytes(32))


@pytest_asyncio.fixture
async def log(tmp_path: Path) -> AsyncIterator[CallLog]:
    files = ChainFiles(tmp_path, "calls", START, 1_000_000)
    made = CallLog(files, "node-1", refuse=True, now_ms=lambda: 1, loop=asyncio.get_running_loop())
    made.start()
    yield made
    await asyncio.to_thread(made.close)


def record(number):
    return {"call": number, "code": "OK"}


async def durable(writing):
    if writing is not None:
        await writing


def written(folder: Path) -> list[object]:
    lines = [line.text for line in lines_after(folder, "calls", 0)]
    check_chain(START, lines)
    return [fields_of(line).get("call") for line in lines]


async def test_a_record_is_on_disk_when_its_call_goes_on(log: CallLog, tmp_path: Path) -> None:
    for number in range(3):
        await log.write([record(number)])
        assert written(tmp_path) == list(range(number + 1))


def test_only_many_records_on_a_fast_disk_cause_a_commit_delay():
    assert call_log.compute_delay(1, 0.0001) == 0
    assert 0 < call_log.compute_delay(8, 0.0001) < call_log.compute_delay(10_000, 0.0001) < call_log.MAX_DELAY_S
    assert call_log.compute_delay(10_000, 0.005) == 0


async def test_the_records_of_a_commit_delay_share_one_sync(log, monkeypatch):
    over = threading.Event()
    monkeypatch.setattr(call_log, "compute_delay", lambda records, _: records)
    monkeypatch.setattr(writer_thread, "time", SimpleNamespace(sleep=lambda _: over.wait(20)))
    await log.write([record(0)])
    for number in range(1, 5):
        last = log.write([record(number)])
        await asyncio.sleep(0.01)
    assert not last.done()
    over.set()
    await last
    assert sum(log.syncs.counts) == 2


async def test_a_quick_disk_that_begins_to_hang_holds_up_the_call_but_not_the_event_loop(log, monkeypatch):
    returns = threading.Event()
    monkeypatch.setattr(os, "fdatasync", lambda _: returns.wait(20))
    writing = log.write([record(0)])
    await asyncio.sleep(0.05)
    assert not writing.done()
    returns.set()
    await writing


async def test_the_records_of_overlapping_writes_form_one_chain(log: CallLog, tmp_path: Path) -> None:
    for number in range(0, 60, 3):
        log.write([record(number), record(number + 1)])
        last = log.write([record(number + 2)])
        if last is not None and number % 2:
            await last
    await durable(log.write([record(60), record(61)]))
    assert written(tmp_path) == list(range(62))


async def test_a_record_that_cannot_be_written_refuses_its_call_and_the_next_call_tries_again(
    log: CallLog, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(call_log, "PROBE_S", 3600.0)  # only calls try the disk again
    await log.write([record(0)])
    usual = ChainFiles.write
    broken = [True]

    def failing(self: ChainFiles, lines: list[bytes], head: Head) -> None:
        if broken and broken.pop():
            self.close()
            raise OSError(28, "No space left on device")
        usual(self, lines, head)

    monkeypatch.setattr(ChainFiles, "write", failing)
    refused = log.write([record(1)])
    assert refused is not None
    with pytest.raises(QkmsError, match="No space left"):
        await refused
    tried_again = log.write([record(2)])
    assert tried_again is not None
    await tried_again
    assert written(tmp_path) == [0, None, 2]  # between them, a record says that one was lost


async def test_a_write_that_restores_the_file_is_followed_by_a_record_of_that(log, tmp_path):
    await log.write([record(0)])
    log.files.path.unlink()
    for number in (1, 2):
        await log.write([record(number)])
    methods = [fields_of(line.text).get("method") for line in lines_after(tmp_path, "calls", 0)]
    assert (len(methods), methods.count("audit/disturbed")) == (4, 1)


async def test_records_are_ascii(log: CallLog, tmp_path: Path) -> None:
    await durable(log.write([record("Zoë"), record("\ud800")]))
    assert written(tmp_path) == ["Zoë", "\ud800"]
    assert all(line.text.isascii() for line in lines_after(tmp_path, "calls", 0))
