"""The records that a history gave up are found, whichever old files retention has deleted."""

import json
from datetime import UTC, datetime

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
        lines.append(append(head, {"revision": revision, "time_ms": revision * 1000, "method": "disable_key"})[0])
    return lines


FIRST = extend([], [1, 2, 4, 5, 7])
SECOND = extend(FIRST[:3], [100, 101, 102, 103])
THIRD = extend(SECOND[:5], [200, 201])


def begin(history, base_revision, cause=HistoryCause.CONTINUED_ALONE):
    return History(history, cause, None, base_revision, None, 1)


def find(copies, history, *starts):
    """Returns revisions. Each history has one file, which is its list of lines."""
    lines, *_ = find_given_up({each: [lines] for each, lines in copies.items()}, history, starts, iter)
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


def test_a_restore_gives_nothing_up_and_a_rehearsal_is_no_ancestor():
    copies = {0: FIRST, 100: SECOND[3:], 150: extend(FIRST[:2], [150, 151]), 200: THIRD[5:]}
    restored = begin(100, 4, HistoryCause.BACKUP_RESTORED)
    assert find(copies, 200, restored, begin(150, 2), begin(200, 101)) == [102, 103]
    assert find(copies, 100, restored) == []
    assert find(copies, 200, begin(100, 4), begin(200, 103, HistoryCause.BACKUP_RESTORED)) == [5, 7]


def test_without_a_known_start_the_copies_are_compared():
    assert find({0: FIRST, 100: SECOND}, 100) == [5, 7]
    assert find({0: FIRST, 100: SECOND, 200: THIRD[6:]}, 200, begin(200, 101)) == [5, 7, 102, 103]
    assert find({0: FIRST, 100: extend([], [100, 101])}, 100) == []


def test_damaged_lines_and_headers_neither_count_nor_stop_the_search():
    damaged = [b"{", b"[]", b'{"n":9,"revision":"9"}']
    assert find({0: [*damaged, *FIRST]}, 100, begin(100, 4)) == [5, 7]
    assert find({100: SECOND}, 100, begin(100, 101)) == [102, 103]


def store(folder, copies):
    folder.mkdir(exist_ok=True)
    for history, lines in copies.items():
        for place, line in enumerate(lines):
            (folder / f"dev@{history}@set@node-1-{place}.jsonl").write_bytes(line + b"\n")
    return [folder]


def test_a_backups_own_header_is_enough(tmp_path):
    (tmp_path / "damaged.backup").write_bytes(b"no header")
    sources = store(tmp_path / "audit", {0: FIRST, 100: SECOND[5:]})
    [warning] = read_tail(
        sources, head_of(SECOND[-1]), cluster_id="dev", history=100, begun=begin(100, 4)
    ).warnings
    assert warning.endswith("disable_key (record 4), disable_key (record 5)")


DENSE = extend([], range(1, 8))


@pytest.mark.parametrize("kept", range(2**6))
def test_given_up_records_are_named_or_else_said_to_be_missing(tmp_path, kept):
    old = [line for place, line in enumerate(DENSE) if (kept | 64) >> place & 1]
    new = extend(DENSE[:3], [100, 101])
    sources = store(tmp_path, {0: old, 100: new[-1:]})
    text = str(read_tail(sources, head_of(new[-1]), cluster_id="dev", history=100, begun=begin(100, 3)).warnings)
    assert [f"(record {place + 1})" in text for place in range(7)] == [x in old and x not in new for x in DENSE]
    assert ("lacks audit records of history 0" in text) == (not set(DENSE[3:]) <= set(old))


@pytest.mark.parametrize("base", [DENSE[:3], extend([], [91, 92])], ids=["continued", "restored"])
@pytest.mark.parametrize(
    ("kept", "until_s", "span"),
    [
        ((0, 1, 2, 3), 3, ""),
        ((1, 2, 3), 3, "from before 1970-01-01 00:01:41 UTC;"),
        ((0, 3), 3, "between 1970-01-01 00:01:40 UTC and 1970-01-01 00:01:43 UTC;"),
        ((1, 3), 3, "from before 1970-01-01 00:01:43 UTC;"),
        ((1, 2, 3), 102, ""),
    ],
)
def test_an_earlier_time_warns_of_the_gaps_of_a_later_history(tmp_path, base, kept, until_s, span):
    later = extend(base, range(100, 104))[len(base) :]
    sources = store(tmp_path, {0: DENSE[:3], 100: [later[place] for place in kept]})
    tail = read_tail(sources, head_of(DENSE[1]), datetime.fromtimestamp(until_s, UTC), cluster_id="dev")
    found = [each.partition(" repeat")[0] for each in tail.warnings if "lacks" in each]
    assert found == [f"the folder lacks audit records of history 100 {span}"] * bool(span)


def test_an_earlier_time_warns_of_a_gap_in_its_own_history_unless_another_source_fills_it(tmp_path):
    sources, until = store(tmp_path / "audit", {0: DENSE[2:4] + DENSE[5:]}), datetime.fromtimestamp(3, UTC)
    [warning] = [
        x for x in read_tail(sources, head_of(DENSE[1]), until, cluster_id="dev").warnings if "lacks" in x
    ]
    assert "of history 0 between 1970-01-01 00:00:04 UTC and 1970-01-01 00:00:06 UTC" in warning
    (export := tmp_path / "export.jsonl").write_bytes(b"".join(line + b"\n" for line in DENSE))
    assert read_tail([*sources, export], head_of(DENSE[1]), until, cluster_id="dev").warnings == []


@pytest.mark.parametrize("has_fork", [True, False])
@pytest.mark.parametrize("kept", range(2**3))
def test_a_backup_from_before_the_fork_replays_names_or_misses_each_record(tmp_path, kept, has_fork):
    old = [*DENSE[:3], *(line for place, line in enumerate(DENSE[3:]) if (kept | 8) >> place & 1)]
    new = extend(DENSE[:3], [100, 101])
    tail = read_tail(
        store(tmp_path, {0: old, 100: new if has_fork else new[-1:]}), head_of(DENSE[1]), cluster_id="dev"
    )
    text = str(tail.warnings)
    for number, line in enumerate(DENSE[3:], 4):
        assert (f"disable_key (record {number})" in text) == (line in old and line not in tail.lines)
    assert ("lacks audit records of history 0" in text) == (old != DENSE)


def test_a_history_that_the_chain_passes_through_counts_but_a_rehearsal_does_not(tmp_path):
    copies = {0: FIRST[:3], 100: SECOND[:5] + SECOND[6:], 150: extend([], [150, 151, 152])[1:], 200: THIRD}
    tail = read_tail(store(tmp_path, copies), head_of(FIRST[1]), cluster_id="dev")
    named, lacking = tail.warnings
    assert (tail.lines, named.partition("have: ")[2]) == (THIRD[2:], "disable_key (record 7)")
    assert "lacks audit records of history 100 between" in lacking


def go_on(lines, revisions, first_s):
    lines = list(lines)
    for second, revision in enumerate(revisions, first_s):
        fields = {"revision": revision, "time_ms": second * 1000, "method": "create_key"}
        lines.append(append(head_of(lines[-1]), fields)[0])
    return lines


def accept(history, base_revision):
    """A start whose base is from after the new election."""
    time = datetime.fromtimestamp(history / 1e6, UTC)
    return History(history, HistoryCause.LOSS_ACCEPTED, time, base_revision, time, 1)


EARLY, LATE = 90_000_000, 91_000_000


@pytest.mark.parametrize("writes", range(7))
@pytest.mark.parametrize("has_fork", [True, False])
def test_changes_between_the_election_and_the_new_history_hide_nothing(writes, has_fork):
    elected = go_on(DENSE[:3], range(4, 4 + writes), 50)
    new = go_on(elected, [EARLY, EARLY + 1], 90)
    copies = {0: DENSE + elected, EARLY: new if has_fork else new[-1:]}
    given_up = find_given_up({each: [x] for each, x in copies.items()}, EARLY, [accept(EARLY, 3 + writes)], iter)
    assert given_up.lines == DENSE[3:]


@pytest.mark.parametrize("has_backup", [True, False])
def test_the_history_of_another_node_for_the_same_loss_is_passed(tmp_path, has_backup):
    first = go_on(DENSE[:3], [EARLY], 90)
    second = go_on(first, [LATE, LATE + 1], 91)
    starts = [accept(EARLY, 3)] * has_backup + [accept(LATE, EARLY)]
    assert find({0: DENSE, EARLY: first, LATE: second[-1:]}, LATE, *starts) == [4, 5, 6, 7]

    sources = store(tmp_path, {0: DENSE, LATE: second[-1:]})
    tail = read_tail(sources, head_of(second[-1]), cluster_id="dev", history=LATE, begun=starts[-1])
    assert "it is unknown which changes accept-loss gave up at 1970-01-01 00:01:31 UTC" in tail.warnings[-1]
