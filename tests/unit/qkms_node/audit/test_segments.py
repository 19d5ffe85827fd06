"""A compressed file is read page by page, without being decompressed from its start for each."""

import gzip
from itertools import islice

import pytest

from qkms_node.audit import segments
from qkms_node.audit.segments import UNREADABLE_REST, lines_after

LINES = [b"%06d" % number * 20 for number in range(3_000)]


@pytest.fixture
def path(tmp_path, monkeypatch):
    monkeypatch.setattr(segments, "BLOCK_BYTES", 4_096)
    made = tmp_path / "calls-000000000001.jsonl.gz"
    made.write_bytes(gzip.compress(b"\n".join([*LINES, b""])))
    return made


def read_pages(folder):
    found = []
    while page := [line.text for line in islice(lines_after(folder, "calls", len(found)), 30)]:
        found += page
        if page[-1] == UNREADABLE_REST:
            break
    return found


def test_a_listing_seldom_begins_again(path, monkeypatch):
    restarts = []
    seek = gzip.GzipFile.seek

    def count(file, offset, whence=0):
        if whence == 0 and offset > seek(file, 0, 1):
            restarts.append(offset)
        return seek(file, offset, whence)

    monkeypatch.setattr(gzip.GzipFile, "seek", count)
    assert read_pages(path.parent) == LINES
    assert 0 < len(restarts) <= len(b"".join(LINES)) // 4_096 // segments.BLOCKS_AHEAD


@pytest.mark.parametrize("lost_bytes", [3, 500, 2_000])
def test_damage_ahead_is_reported_in_its_place(path, lost_bytes):
    path.write_bytes(path.read_bytes()[:-lost_bytes])
    *intact, last = read_pages(path.parent)
    assert intact == LINES[: len(intact)]
    assert len(intact) > len(LINES) // 2
    assert last == UNREADABLE_REST
