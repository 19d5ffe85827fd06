"""What a new history does to version numbers, events and scheduled actions."""

import pytest

from ledgers.ledger_world import HOUR_MS, new, request, seeded
from qkms_node.ledger import commands as c
from qkms_node.ledger.history.records import HistoryCause
from qkms_node.ledger.keys.numbers import first_number, iterate_numbers
from qkms_node.ledger.keys.records import VersionState
from qkms_node.ledger.members.cluster_version import RECOVERY, RELEASE_0_5, required_version
from qkms_node.ledger.state import Refusal
from qkms_node.ledger.store.references import missing_record

NOW_MS = (1_767_225_600 + 5_000_000) * 1000
FIRST = 5_000_000


def start(now_ms=NOW_MS):
    return c.StartHistory(request(), "node-1", HistoryCause.CONTINUED_ALONE, now_ms)


@pytest.fixture
def world():
    """A key with the versions 1, 2, FIRST and FIRST + 1."""
    world = seeded()
    world.time_ms = NOW_MS - HOUR_MS
    world.create()
    world.rotate(1)
    world.do(start())
    world.rotate(2)
    world.rotate(FIRST)
    return world


@pytest.mark.parametrize(
    ("number", "code"), [(3, "VERSION_LOST"), (FIRST - 1, "VERSION_LOST"), (FIRST + 2, "VERSION_NOT_FOUND")]
)
def test_skipped_numbers_are_reported_as_lost(world, number, code):
    with pytest.raises(Refusal) as refused:
        world.state.version("payments", number)
    assert refused.value.code == code


@pytest.mark.parametrize(("after", "skipped"), [(0, 0), (1, 1), (2, 2), (7, 2), (FIRST, 3), (FIRST + 1, 4)])
def test_listing_resumes_across_the_gap(world, after, skipped):
    assert list(iterate_numbers(world.state, "payments", after)) == [1, 2, FIRST, FIRST + 1][skipped:]


def test_a_new_key_may_have_the_name_of_a_lost_one(world):
    assert world.create("lost").version.version == FIRST
    assert [first_number(world.state, key) for key in ("payments", "lost", "absent")] == [1, FIRST, FIRST]


def test_a_version_proposed_before_the_history_is_stale():
    world = seeded()
    world.create()
    world.do(start())
    assert world.do(c.RotateKey(request(), "payments", 1, new(2))).code == "PROPOSAL_STALE"


def test_a_key_with_a_gap_can_be_deleted(world):
    world.do(c.DisableVersion(request(), "payments", FIRST + 1))
    for number in (1, 2, FIRST):
        world.do(c.DestroyVersion(request(), "payments", number, 0))
    assert world.do(c.DeleteKey(request(), "payments", 0)).metadata["first"] == str(FIRST + 1)
    world.do(c.DestroyVersion(request(), "payments", FIRST + 1, 0))
    assert world.do(c.DeleteKey(request(), "payments", 0)).changed
    assert not world.state.versions


@pytest.mark.parametrize("number", [1, FIRST, FIRST + 1])
def test_a_missing_version_is_told_from_a_gap(world, number):
    del world.state.versions["payments", number]
    assert missing_record(world.state) == f"version {number} of keys/payments"


def test_a_wrong_clock_neither_destroys_early_nor_uses_up_the_numbers(world):
    world.do(c.DestroyVersion(request(), "payments", 1, HOUR_MS))
    world.do(start(NOW_MS * 100))
    assert world.state.versions["payments", 1].state is VersionState.DESTROY_SCHEDULED
    assert world.rotate(FIRST + 1).version.version < 10**9
    world.do(c.AdvanceTime(), HOUR_MS)
    assert world.state.versions["payments", 1].state is VersionState.DESTROYED


def test_a_clock_in_the_past_still_skips(world):
    before = world.state.revision
    assert world.do(start(0)).revision > before + 1_000
    assert world.rotate(FIRST + 1).version.version > FIRST + 1_000


def test_only_the_newest_cluster_version_has_histories():
    finish = c.FinishRestore(request(), "r", 1, "node-1", (), True, NOW_MS)
    assert required_version(start()) == required_version(finish) == RECOVERY
    assert required_version(c.FinishRestore(request(), "r", 1, "node-1", (), True)) < RECOVERY


def test_each_node_that_accepts_a_loss_names_the_same_last_change():
    world = seeded()
    base = world.state.revision, world.state.time_ms
    world.create("after-the-election")
    for node in ("node-1", "node-2"):
        command = c.StartHistory(request(), node, HistoryCause.LOSS_ACCEPTED, world.time_ms, base=base)
        assert world.do(command).changed
    assert [(each.base_revision, each.base_ms) for each in world.state.histories.values()] == [base] * 2
    assert required_version(command) == RELEASE_0_5
