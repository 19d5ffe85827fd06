"""Logs in files that are written once: their number stays small, and joining them loses nothing."""

import pytest

from qkms_node.config.sections import NodeSection
from qkms_node.service.backups.folder import BackupFolder
from qkms_node.service.backups.part_folder import OVERLAP_S, PartFolder


def build_content(first, last):
    return b"".join(b"%d\n" % number for number in range(first, last + 1))


@pytest.fixture
def parts(tmp_path, monkeypatch):
    monkeypatch.setattr("os.fsync", lambda _: None)
    backups = BackupFolder(tmp_path, "c", NodeSection(id="node-1", data_dir=tmp_path / "data"))
    return PartFolder(backups, "log", ".txt", lambda part: part.path.read_bytes() == build_content(*part[1:3]))


def write(parts, *numbers, stem="own"):
    return [parts.write(stem, number, number, [build_content(number, number)]) for number in numbers]


def compact(parts, now_s, growing="", full_span=10**6):
    parts.compact("own".__eq__, growing, full_span, now_s)
    return sorted(part[1:3] for part in parts.list_parts() if part.stem == "own")


def test_an_hour_of_changes_stays_in_few_files_and_is_copied_a_few_times(parts):
    seen = set()
    for now_s in range(0, 3600, 10):
        write(parts, *range(now_s // 2 + 1, now_s // 2 + 6))
        seen.update(ranges := compact(parts, now_s, growing="own"))
        assert len(ranges) < 70
    assert sum(last - first + 1 for first, last in seen) < 8 * 1800
    compact(parts, 3600)
    assert compact(parts, 3600 + OVERLAP_S) == [(1, 1800)]


def test_parts_stay_until_the_joined_one_is_old_and_reads_back(parts):
    write(parts, 1, 2)
    assert compact(parts, -10) == [(1, 1), (2, 2)], "new parts are not read"
    assert compact(parts, 0) == compact(parts, OVERLAP_S - 1) == [(1, 1), (1, 2), (2, 2)]
    max(parts.list_parts(), key=lambda part: part.span).path.write_bytes(b"1\n")
    assert compact(parts, OVERLAP_S) == [(1, 1), (1, 2), (2, 2)]
    assert compact(parts, 2 * OVERLAP_S) == [(1, 2)]
    assert parts.list_parts()[0].path.read_bytes() == b"1\n2\n"


def test_no_part_is_joined_across_a_gap_or_damage_or_with_those_of_others(parts):
    others = write(parts, 1, 2, stem="other")
    write(parts, 1, 2, 3, 4, 5, 7, 8)[2].path.write_bytes(b"damaged")
    for now_s in (0, 1, 2, 2 + OVERLAP_S):
        ranges = compact(parts, now_s)
    assert ranges == [(1, 2), (3, 3), (4, 5), (7, 8)]
    assert sorted(part for part in parts.list_parts() if part.stem == "other") == others


def test_a_full_part_is_left_alone(parts):
    parts.write("own", 1, 5, [build_content(1, 5)])
    write(parts, 6, 7)
    for now_s in (-10, 0):
        compact(parts, now_s, full_span=5)
    assert compact(parts, OVERLAP_S, full_span=5) == [(1, 5), (6, 7)]
