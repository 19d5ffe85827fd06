"""Mutation records are on disk before they leave the ledger's window."""

from pathlib import Path

import pytest

from ledgers.ledger_world import LedgerWorld, seeded
from qkms.audit import MUTATIONS_GENESIS, Head, check_chain, head_of, number_of
from qkms_node.audit.archive import EXPIRED
from qkms_node.audit.segments import first_of, lines_after, segments
from qkms_node.audit.spool import STEM, Spool
from qkms_node.audit.summaries import Summaries
from qkms_node.ledger.access import audit
from qkms_node.service.audit.filters import Filter
from qkms_node.service.audit.gaps import find_gaps
from qkms_node.service.audit.reader import Window, mutation_lines, mutation_page
from qkms_node.service.audit.verifier import verify_mutations

START = Head(0, MUTATIONS_GENESIS)


@pytest.fixture(autouse=True)
def short_window(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(audit, "AUDIT_HISTORY", 20)


def window_of(world: LedgerWorld) -> Window:
    state = world.state
    base = Head(state.audit_length - len(state.audit), state.audit_base)
    return Window(base, list(state.audit), Head(state.audit_length, state.audit_head))


def texts(folder: Path, after: int, window: Window) -> list[bytes]:
    return [line.text for line in mutation_lines(folder, after, window)]


def grow(world: LedgerWorld, spool: Spool, count: int) -> None:
    for _ in range(count):
        world.create(f"k{world.state.audit_length}")
        spool.follow(world.state)


def started(folder: Path) -> Spool:
    spool = Spool(folder, 4_096, batch=8)
    spool.start()
    return spool


def test_files_and_window_always_form_one_chain(tmp_path: Path) -> None:
    world = seeded()
    spool = started(tmp_path)
    for _ in range(60):
        grow(world, spool, 1)
        lines = texts(tmp_path, 0, window_of(world))
        assert check_chain(START, lines) == Head(world.state.audit_length, world.state.audit_head)
    assert len(segments(tmp_path, STEM)) > 1
    assert verify_mutations(tmp_path, window_of(world)).broken == 0
    after = texts(tmp_path, 30, window_of(world))
    assert [number_of(line) for line in after] == list(range(31, world.state.audit_length + 1))
    found = mutation_page(tmp_path, window_of(world), 10, Filter(method="create_*"), 3)
    assert ([number_of(record.line) for record in found.records], found.after) == ([11, 12, 13], 13)


def test_a_restarted_spool_continues_without_a_gap_or_a_duplicate(tmp_path: Path) -> None:
    world = seeded()
    spool = started(tmp_path)
    grow(world, spool, 25)
    spool.close()
    grow(world, again := started(tmp_path), 25)
    again.close()
    assert check_chain(START, texts(tmp_path, 0, window_of(world))).length == world.state.audit_length


def test_a_gap_after_a_snapshot_is_not_reported_as_damage(tmp_path: Path) -> None:
    world = seeded()
    spool = started(tmp_path)
    grow(world, spool, 20)
    for number in range(60):
        world.create(f"far-{number}")
    grow(world, spool, 30)
    verdict = verify_mutations(tmp_path, window_of(world))
    assert (verdict.broken, verdict.problem) == (0, "")


def test_a_changed_record_is_detected_in_the_files_and_in_the_window(tmp_path: Path) -> None:
    world = seeded()
    spool = started(tmp_path)
    grow(world, spool, 60)
    for place in (0, 1, 2):
        path = segments(tmp_path, STEM)[place]
        whole = path.read_bytes()
        lines = whole.splitlines(keepends=True)
        path.write_bytes(b"".join([lines[0], lines[1].replace(b'"OK"', b'"KO"'), *lines[2:]]))
        verdict = verify_mutations(tmp_path, window_of(world))
        assert verdict.broken == number_of(lines[1])
        path.write_bytes(whole)
    assert verify_mutations(tmp_path, window_of(world)).broken == 0


def test_a_failed_spool_reports_the_reason_and_recovers_when_started_again(tmp_path: Path) -> None:
    blocked = tmp_path / "audit"
    blocked.write_text("in the way")
    world = seeded()
    spool = started(blocked)
    assert "File exists" in spool.failure
    grow(world, spool, 10)
    blocked.unlink()
    spool.start()
    grow(world, spool, 1)
    assert spool.failure == ""
    spooled = [line.text for line in lines_after(blocked, STEM, 0)]
    assert head_of(spooled[-1]) == Head(world.state.audit_length, world.state.audit_head)


def test_a_ledger_that_replays_its_journal_is_not_reported(tmp_path: Path) -> None:
    grow(world := seeded(), spool := started(tmp_path), 25)
    spool.close()
    spool = started(tmp_path)
    spool.follow(seeded().state)
    assert spool.failure == ""
    for _ in range(10):
        spool.compare(world.state)
        grow(world, spool, 1)
    assert (spool.failure, spool.files.head.length > world.state.audit_length - 8) == ("", True)


def test_the_files_of_another_history_are_reported_and_not_continued(tmp_path: Path) -> None:
    grow(seeded(), spool := started(tmp_path), 25)
    spool.close()
    before = [line.text for line in lines_after(tmp_path, STEM, 0)]
    other = seeded()
    other.create("another")
    grow(other, spool := started(tmp_path), 40)
    spool.start()
    assert "do not continue" in spool.failure
    assert [line.text for line in lines_after(tmp_path, STEM, 0)] == before


def list_gaps(folder, world):
    return [
        (gap.first, gap.last, gap.is_expired) for gap in find_gaps(folder, window_of(world), Summaries(folder))
    ]


@pytest.mark.parametrize("is_summarized", [False, True])
def test_every_record_that_has_left_a_file_is_in_a_gap(tmp_path, is_summarized):
    world = seeded()
    grow(world, started(tmp_path), 90)
    if is_summarized:
        Summaries(tmp_path).update(STEM)
    assert list_gaps(tmp_path, world) == []
    for path in segments(tmp_path, STEM):
        lines = path.read_bytes().splitlines(keepends=True)
        for kept in (0, 1):
            path.write_bytes(b"".join(lines[:kept]))
            gone = [number for number in map(number_of, lines[kept:]) if number <= window_of(world).base.length]
            assert list_gaps(tmp_path, world) == ([(gone[0], gone[-1], False)] if gone else [])
        path.write_bytes(b"".join(lines))


def test_a_deleted_first_file_does_not_pass_as_retention_after_a_restart(tmp_path):
    world = seeded()
    grow(world, started(tmp_path), 90)
    first, second, *_ = segments(tmp_path, STEM)
    first.unlink()
    started(tmp_path)
    assert list_gaps(tmp_path, world) == [(1, first_of(second) - 1, False)]


def test_only_what_an_earlier_release_has_removed_counts_as_expired_at_a_start(tmp_path):
    world = seeded()
    grow(world, started(tmp_path), 90)
    first, second, third, *_ = segments(tmp_path, STEM)
    (tmp_path / EXPIRED).unlink()
    for path in (first, second):
        path.unlink()
        started(tmp_path)
    expected = [(1, first_of(second) - 1, True), (first_of(second), first_of(third) - 1, False)]
    assert list_gaps(tmp_path, world) == expected
