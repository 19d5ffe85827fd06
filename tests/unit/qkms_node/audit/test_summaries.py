"""A query that skips files by their summaries finds the same records and the same damage as one that reads all."""

import gzip
import random
import shutil
import time

import pytest

from qkms.audit import AuditBroken, Head, calls_genesis, extend, follow, take_following
from qkms_node.audit import segments as reading
from qkms_node.audit import summaries
from qkms_node.audit.archive import archive, chain_start, compress
from qkms_node.audit.call_log import CallLog
from qkms_node.audit.chain_files import ChainFiles
from qkms_node.audit.segments import segments
from qkms_node.audit.summaries import Summaries
from qkms_node.service.audit import reader
from qkms_node.service.audit.filters import Filter
from qkms_node.service.audit.reader import call_page

GENESIS = Head(0, calls_genesis("c", "node-1"))
RECENT = Filter(start_ms=95)


def write_log(folder, times):
    """Writes ten records into each file."""
    log = CallLog(ChainFiles(folder, "calls", GENESIS, 1), "node-1", True, int, None)
    log.files.open()
    records = [{"time_ms": each, "method": "m", "code": "OK" if each % 37 else "RARE"} for each in times]
    for at in range(0, len(records), 10):
        log.write_now(records[at : at + 10])
    log.files.close()
    return log


def query(log, wanted, *, size=7, after=0, skips=True):
    folder = log.files.folder
    known = log.summaries if skips else Summaries(folder / "nowhere")
    found = []
    while True:
        page = call_page(folder, chain_start(folder, GENESIS), log.head, after, wanted, size, known)
        found += page.records
        if not (after := page.after):
            return found


def summarize(log):
    while log.summaries.update("calls"):
        pass


@pytest.fixture
def opened(monkeypatch):
    """The first numbers of the files that queries read."""
    numbers = set()
    real = reading.open_segment
    monkeypatch.setattr(reading, "open_segment", lambda path: numbers.add(reading.first_of(path)) or real(path))
    monkeypatch.setattr(reader, "SCANNED", 10)
    return numbers


@pytest.mark.parametrize("seed", range(6))
def test_no_record_is_hidden_however_the_clock_jumps(tmp_path, monkeypatch, opened, seed):
    monkeypatch.setattr(reading, "BLOCK_BYTES", 400)
    dice = random.Random(seed)
    times = [dice.randrange(1, 120) if dice.random() < 0.06 else each for each in range(1, 121)]
    log = write_log(tmp_path, times)
    for path in dice.sample(segments(tmp_path, "calls")[:-1], 5):
        compress(path)
    if seed % 2:  # as for the files of an earlier release
        log.summaries = Summaries(tmp_path)
    summarize(log)
    for _ in range(40):
        start, end = sorted(dice.sample(range(1, 125), 2))
        code = dice.choice(["", "", "RA*"])
        after = dice.choice([0, 30, dice.randrange(120)])
        found = query(log, Filter(start_ms=start, end_ms=end, code=code), size=dice.choice([1, 50]), after=after)
        assert [each.fields.n for each in found] == [
            number
            for number, time_ms in enumerate(times, 1)
            if number > after and start <= time_ms < end and not (code and time_ms % 37)
        ]


def test_only_the_files_of_the_period_and_the_open_one_are_read_also_after_a_restart(
    tmp_path, monkeypatch, opened
):
    log = write_log(tmp_path, range(1, 101))
    monkeypatch.setattr(summaries, "_scan", None)  # the writer knows what the files hold
    summarize(log)
    compress(segments(tmp_path, "calls")[2])
    summarize(log)
    log.summaries = Summaries(tmp_path)
    assert [each.fields.n for each in query(log, Filter(start_ms=43, end_ms=45))] == [43, 44]
    assert opened == {41, 91}


def alter(path):
    path.write_bytes(path.read_bytes().replace(b'"time_ms":35', b'"time_ms":1'))


DAMAGE = {
    "altered": alter,
    "deleted": lambda path: path.unlink(),
    "emptied": lambda path: path.write_bytes(b""),
    "cut at its end": lambda path: path.write_bytes(b"".join(path.read_bytes().splitlines(True)[:-1])),
    "first line altered": lambda path: path.write_bytes(path.read_bytes().replace(b'"OK"', b'"DENIED"', 1)),
    "first file deleted": lambda path: segments(path.parent, "calls")[0].unlink(),
    "open file deleted": lambda path: segments(path.parent, "calls")[-1].unlink(),
    "replaced by the next": lambda path: shutil.move(segments(path.parent, "calls")[4], path),
}


@pytest.mark.parametrize("steps", ["summarize damage", "damage summarize", "summarize damage summarize"])
@pytest.mark.parametrize("damage", DAMAGE.values(), ids=DAMAGE)
def test_damage_outside_the_period_is_still_reported(tmp_path, damage, steps):
    log = write_log(tmp_path, range(1, 101))
    for step in steps.split():
        summarize(log) if step == "summarize" else damage(segments(tmp_path, "calls")[3])
    found = query(log, RECENT)
    assert any(each.damage for each in found)
    assert found == query(log, RECENT, skips=False)


def test_a_compressed_file_gets_the_writers_summary_only_if_it_has_what_was_written(tmp_path):
    log = write_log(tmp_path, range(1, 51))
    closed = segments(tmp_path, "calls")[:-1]
    alter(closed[3])
    for path in closed:
        compress(path)
        log.summaries.note_compressed(path)
    assert [bool(log.summaries.find(path)) for path in segments(tmp_path, "calls")[:-1]] == [True] * 3 + [False]


def test_once_a_query_has_met_silent_damage_every_query_reports_it(tmp_path, monkeypatch):
    """A search for refused calls is followed by another query, which proves that the log is intact."""
    monkeypatch.setattr(summaries, "stamp_of", lambda _: (0, 0, 0))
    log = write_log(tmp_path, range(1, 101))
    summarize(log)
    alter(segments(tmp_path, "calls")[3])
    assert query(log, Filter(code="RARE"))[0].damage
    summarize(log)
    assert query(log, Filter(method="audit/resumed"))[0].damage


@pytest.mark.parametrize("content", [b"", b"\x1f\x8b\x08" + bytes(20), gzip.compress(b'{"end":1}', mtime=0)])
def test_an_unreadable_summary_counts_as_none(tmp_path, content):
    log = write_log(tmp_path, range(1, 101))
    summarize(log)
    for path in (tmp_path / summaries.FOLDER).iterdir():
        path.write_bytes(content)
    log.summaries = Summaries(tmp_path)
    assert len(query(log, Filter(end_ms=16))) == 15


def test_summaries_leave_with_their_files(tmp_path, opened):
    folder = tmp_path / "audit"
    log = write_log(folder, range(1, 101))
    summarize(log)
    next(archive(folder, "calls", tmp_path, time.time() + 60, GENESIS))
    summarize(log)
    assert len(list((folder / summaries.FOLDER).iterdir())) == 8
    assert ([each.fields.n for each in query(log, RECENT)], opened) == (list(range(95, 101)), {1, 91})


def test_the_fast_check_stops_at_every_changed_byte_like_the_full_one():
    [line], _ = extend(GENESIS, [b'"code":"OK"}'])
    assert list(take_following(GENESIS, [line, line])) == [line]
    for at in range(len(line)):
        changed = line[:at] + bytes([line[at] ^ 32]) + line[at + 1 :]
        assert list(take_following(GENESIS, [changed])) == []
        with pytest.raises(AuditBroken):
            follow(GENESIS, changed)


def test_a_busy_node_ends_each_page_early_and_still_finds_every_record(tmp_path, monkeypatch):
    log = write_log(tmp_path, range(1, 121))
    monkeypatch.setattr(reader, "PAGE_S", 0)
    rare = Filter(code="RARE")
    page = call_page(tmp_path, GENESIS, log.head, 0, rare, 7, Summaries(tmp_path / "nowhere"))
    assert (page.records, page.after) == ([], 10)
    assert [each.fields.time_ms for each in query(log, rare, skips=False)] == [37, 74, 111]
    last = call_page(tmp_path, GENESIS, log.head, 119, rare, 7, Summaries(tmp_path / "nowhere"))
    assert last.after == 0, "each call adds a record, so a further page would never be the last"
