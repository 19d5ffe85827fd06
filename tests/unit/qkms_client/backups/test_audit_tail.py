"""The records that continue a backup are found in exports, archives and overlapping copies."""

import gzip
import json
from datetime import UTC, datetime

import pytest

from qkms.audit import MUTATIONS_GENESIS, Head, append, check_chain, head_of
from qkms_client.backups.audit_tail import describe_left_out, read_tail
from qkms_client.backups.history_ends import Survey
from qkms_client.errors import ExportInvalid


def extend(lines, count, first_s):
    lines = list(lines)
    for second in range(first_s, first_s + count):
        head = head_of(lines[-1]) if lines else Head(0, MUTATIONS_GENESIS)
        lines.append(append(head, {"revision": second, "time_ms": second * 1000, "method": "disable_key"})[0])
    return lines


LINES = extend([], 10, 1)
START = head_of(LINES[3])


def write(path, lines, end=b""):
    data = b"".join(line + b"\n" for line in lines) + end
    path.parent.mkdir(exist_ok=True)
    path.write_bytes(gzip.compress(data) if path.suffix == ".gz" else data)
    return path


def test_overlapping_torn_and_foreign_files(tmp_path):
    write(tmp_path / "node-1/mutations-1.jsonl.gz", LINES[:6])
    write(tmp_path / "b.jsonl", LINES[5:8], end=LINES[8][:40])
    write(tmp_path / "a.jsonl", LINES[7:])
    write(tmp_path / "earlier-cluster.jsonl", extend([], 9, 0))
    write(tmp_path / "calls-node-1.jsonl", extend([], 30, 50))
    tail = read_tail([tmp_path], START)
    assert (tail.lines, tail.warnings) == (LINES[4:], [])


def test_branch_that_ends_later_counts(tmp_path):
    survivor = extend(LINES[:6], 1, 100)
    write(tmp_path / "lost.jsonl", LINES)
    write(tmp_path / "survivor.jsonl", survivor)
    tail = read_tail([tmp_path], START)
    assert tail.lines == survivor[4:]
    [warning] = tail.warnings
    assert "forks after record 6, as after continue-alone; 4 records" in warning
    assert not read_tail([tmp_path], head_of(survivor[-1])).warnings


def test_shorter_log_of_a_later_restore_is_reported(tmp_path):
    restored = extend([], 2, 100)
    write(tmp_path / "first.jsonl", LINES)
    write(tmp_path / "second.jsonl", restored)
    [warning] = read_tail([tmp_path], START).warnings
    assert "second.jsonl has later records, up to 1970-01-01T00:01:41" in warning
    assert not read_tail([tmp_path], head_of(restored[-1])).warnings


@pytest.mark.parametrize(
    "damaged", [[LINES[6].replace(b"disable", b"enable")], [], [b"garbage"], [LINES[7], LINES[7]]]
)
def test_damage_stops_the_restore_unless_a_copy_is_intact(tmp_path, damaged):
    write(tmp_path / "a.jsonl", [*LINES[:6], *damaged, *LINES[7:]])
    with pytest.raises(ExportInvalid, match=r"record 7 is missing or altered.* up to 1970-01-01T00:00:06.001"):
        read_tail([tmp_path], START)
    cut = read_tail([tmp_path], START, datetime.fromtimestamp(6.001, UTC))
    assert (cut.lines, "repeat every later revocation" in cut.warnings[0]) == (LINES[4:6], True)
    write(tmp_path / "b.jsonl", LINES)
    assert read_tail([tmp_path], START).lines == LINES[4:]


def test_gap_between_files_is_reported(tmp_path):
    files = write(tmp_path / "a.jsonl", LINES[:6]), write(tmp_path / "b.jsonl", LINES[7:])
    assert "b.jsonl has later records" in read_tail([tmp_path], START).warnings[0]
    with pytest.raises(ExportInvalid, match="record 7 is missing"):
        read_tail(files, START)


def test_named_files_may_begin_before_the_backup(tmp_path):
    files = write(tmp_path / "a.jsonl", LINES[:2]), write(tmp_path / "b.jsonl", LINES[2:])
    assert read_tail(files, START).lines == LINES[4:]


@pytest.mark.parametrize("lines", [LINES[:3], LINES[5:], extend([], 10, 2), [b"no audit log"], []])
def test_file_of_another_time_or_cluster_is_refused(tmp_path, lines):
    with pytest.raises(ExportInvalid, match="ends with record 4"):
        read_tail([write(tmp_path / "a.jsonl", lines)], START)


def test_truncated_export_is_refused(tmp_path):
    end = {"length": 10, "head": head_of(LINES[-1]).digest.hex()}
    anchors = {"cluster_id": "c", "keys": [], "anchors": [], "heads": [], "ends": [end]}
    (tmp_path / "anchors.json").write_text(json.dumps(anchors))
    write(tmp_path / "mutations.jsonl", LINES[:8])
    with pytest.raises(ExportInvalid, match="record 9 is missing"):
        read_tail([tmp_path], START)
    write(tmp_path / "mutations.jsonl", LINES)
    assert read_tail([tmp_path], START).lines == LINES[4:]


def test_later_records_are_read(tmp_path):
    until = datetime.fromtimestamp(6.001, UTC)
    tail = read_tail([write(tmp_path / "a.jsonl", LINES)], START, until)
    assert (tail.lines, tail.warnings) == (LINES[4:], [])


def test_an_earlier_time_also_gets_the_later_records_of_other_histories(tmp_path):
    write(tmp_path / "dev@0@set@node-1-1.jsonl", LINES)
    for node in ("node-1", "node-2"):
        write(tmp_path / f"dev@50@set@{node}-1.jsonl", extend([], 2, 50))
    write(tmp_path / "other@0@set@node-1-1.jsonl", extend([], 2, 60))
    tail = read_tail([tmp_path], START, datetime.fromtimestamp(8, UTC), cluster_id="dev")
    assert check_chain(START, tail.lines).length == 12
    assert [json.loads(line)["time_ms"] for line in tail.lines[-3:]] == [10_000, 50_000, 51_000]
    assert "records 11 to 12 of this report are from another history or follow a gap" in tail.warnings
    assert read_tail([tmp_path], START, cluster_id="dev").lines == LINES[4:]


@pytest.mark.parametrize(("compared", "numbers"), [([], [7, 8, 9, 10]), ([9], [10]), ([10], [])])
def test_given_up_records_are_named_unless_a_compared_state_has_them(tmp_path, compared, numbers):
    history = 1_000_000
    survivor = extend(LINES[:6], 2, history)
    write(tmp_path / "dev@0@set@node-1-1.jsonl", [b"{", b"[]", b'{"n":9,"revision":"9"}', *LINES])
    write(tmp_path / f"dev@{history}@set@node-2-1.jsonl", survivor)
    survey = Survey([history + 1, 6])
    tail = read_tail([tmp_path], head_of(survivor[-1]), cluster_id="dev", history=history, survey=survey)
    text = str(list(describe_left_out(tail, [*survey.covered, *compared])))
    assert [number for number in range(11) if f"(record {number})" in text] == numbers
