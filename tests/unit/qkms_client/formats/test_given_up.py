"""The records that a history gave up are found, whichever old files retention has deleted."""

import json

import pytest

from qkms.audit import MUTATIONS_GENESIS, Head, append, head_of
from qkms_client.formats.audit_tail import read_tail
from qkms_client.formats.given_up import find_given_up
from qkms_client.types.enums import HistoryCause
from qkms_client.types.history import History


def extend(lines, revisions):
    lines = list(lines)
    for revision in revisions:
        head = head_of(lines[-1]) if lines else Head(0, MUTATIONS_GENESIS)
        lines.append(append(head, {"revision": revision, "time_ms": revision, "method": "disable_key"})[0])
    return lines


FIRST = extend([], [1, 2, 4, 5, 7])
SECOND = extend(FIRST[:3], [100, 101, 102, 103])
THIRD = extend(SECOND[:5], [200, 201])


def begin(history, base_revision, cause=HistoryCause.CONTINUED_ALONE):
    return History(history, cause, None, base_revision, None, 1)


def find(copies, history, *starts):
    """Returns revisions. Each history has one file, which is its list of lines."""
    lines = find_given_up({each: [lines] for each, lines in copies.items()}, history, starts, iter)
    return [json.loads(line)["revision"] for line in lines]


@pytest.mark.parametrize("cause", [HistoryCause.CONTINUED_ALONE, HistoryCause.LOSS_ACCEPTED])
@pytest.mark.parametrize("old_from", range(4))
@pytest.mark.parametrize("new_from", [0, 2, 3, 4, 7])
def test_the_fork_needs_no_record_that_both_copies_have(cause, old_from, new_from):
    assert find({0: FIRST[old_from:], 100: SECOND[new_from:]}, 100, begin(100, 4, cause)) == [5, 7]


def test_what_an_ancestor_gave_up_counts_too():
    copies, starts = {0: FIRST[3:], 100: SECOND[4:], 200: THIRD[6:]}, [begin(100, 4), begin(200, 101)]
    assert find(copies, 200, *starts) == [5, 7, 102, 103]
    assert find({0: FIRST, 200: THIRD[6:]}, 200, *starts) == [5, 7]
    assert find(copies, 100, *starts) == [5, 7]
    assert find(copies, 0, *starts) == []


def test_a_restore_ends_the_search_and_a_rehearsal_is_no_ancestor():
    copies = {0: FIRST, 100: SECOND[3:], 150: extend(FIRST[:2], [150, 151]), 200: THIRD[5:]}
    restored = begin(100, 4, HistoryCause.BACKUP_RESTORED)
    assert find(copies, 200, restored, begin(150, 2), begin(200, 101)) == [102, 103]
    assert find(copies, 100, restored) == []


def test_without_a_known_start_the_copies_are_compared():
    assert find({0: FIRST, 100: SECOND}, 100) == [5, 7]
    assert find({0: FIRST, 100: SECOND, 200: THIRD[6:]}, 200, begin(200, 101)) == [5, 7, 102, 103]
    assert find({0: FIRST, 100: extend([], [100, 101])}, 100) == []


def test_damaged_lines_and_headers_neither_count_nor_stop_the_search():
    damaged = [b"{", b"[]", b'{"n":9,"revision":"9"}']
    assert find({0: [*damaged, *FIRST]}, 100, begin(100, 4)) == [5, 7]
    assert find({100: SECOND}, 100, begin(100, 101)) == [102, 103]


def test_a_backups_own_header_is_enough(tmp_path):
    (folder := tmp_path / "audit").mkdir()
    (tmp_path / "damaged.backup").write_bytes(b"no header")
    for history, lines in ((0, FIRST), (100, SECOND[5:])):
        (folder / f"dev@{history}@set@node-1-1.jsonl").write_bytes(b"".join(line + b"\n" for line in lines))
    tail = read_tail([folder], head_of(SECOND[-1]), cluster_id="dev", history=100, begun=begin(100, 4))
    [warning] = tail.warnings
    assert warning.endswith("disable_key (record 4), disable_key (record 5)")
