"""ImportKey: version numbers with gaps, repetition, later versions, and what is refused."""

import pytest

from ledger_models.imports import KEY, VAULT, ImportsInAnyOrder, importing
from ledgers.ledger_machine import FEW_AND_MANY, run_alike
from ledgers.ledger_world import HOUR_MS, NODES, request, seeded
from qkms_node.keys.grade import Grade
from qkms_node.ledger import commands as c
from qkms_node.ledger.history.records import HistoryCause
from qkms_node.ledger.history.rules import MAX_BY_CLOCK, start_history
from qkms_node.ledger.keys.records import TransitRecord
from qkms_node.ledger.store.snapshot import digest


@FEW_AND_MANY
@pytest.mark.slow
def test_imports_in_any_order(examples):
    run_alike(ImportsInAnyOrder, examples)


def test_versions_keep_their_times_and_await_the_voters():
    world = seeded()
    key = world.do(importing([4, 5], key={"rotation_period_ms": HOUR_MS}, min_decrypt=5)).key
    assert (key.primary, key.min_decrypt, key.next_rotation_ms) == (5, 5, 1005 + HOUR_MS)
    version = world.state.versions[KEY, 4]
    assert (version.grade, version.origin, version.create_ms) == (Grade.IMPORTED, VAULT, 1004)
    assert list(world.state.unconfirmed) == [(KEY, 5)]
    world.witness(5, *NODES)
    assert not world.state.unconfirmed


@pytest.mark.parametrize("number", [50_000_000, MAX_BY_CLOCK])
def test_no_import_makes_two_restores_of_a_backup_use_the_same_numbers(number):
    firsts = set()
    for later_ms in (HOUR_MS, 2 * HOUR_MS):
        world = seeded()
        assert world.do(importing([number])).code == ("INVALID_FIELD" if number == MAX_BY_CLOCK else "")
        state = world.state
        start_history(state, HistoryCause.BACKUP_RESTORED, state.time_ms + later_ms, state.revision, state.time_ms)
        firsts.add(state.first_version)
    assert len(firsts) == 2


@pytest.mark.parametrize(
    ("command", "code"),
    [
        (importing([1, 2], c.WhenPresent.REFUSE), "KEY_EXISTS"),
        (importing([1, 2], origin=None), "KEY_EXISTS"),
        (importing([1, 2], key={"transit": TransitRecord(derived=True)}), "KEY_EXISTS"),
        (importing([1, 2], authorized_as_new=True), "PROPOSAL_STALE"),
        (importing([1, 2], epoch=2), "PROPOSAL_STALE"),
        (importing([1], key={"key_id": "other", "required_grade": Grade.QKD_PQC}), "GRADE_TOO_LOW"),
    ],
)
def test_refusal_changes_nothing(command, code):
    world = seeded()
    world.do(importing([1]))
    before = digest(world.state)
    assert world.do(command, 0).code == code
    assert digest(world.state) == before


def test_quota_counts_every_version():
    world = seeded()
    assert world.do(c.CreateTenant(request(), "acme", "", (), 0, 3, 0)).changed
    assert world.do(importing([1, 2, 3, 4], key={"key_id": "acme.a"})).code == "QUOTA_EXCEEDED"
    for _ in range(2):
        assert world.do(importing([1, 2, 3], key={"key_id": "acme.a"})).code == ""


@pytest.mark.parametrize("allowed", [False, True])
def test_imported_key_is_rotated_only_if_allowed(allowed):
    world = seeded()
    world.do(importing([1], key={"transit": TransitRecord(imported=True, allow_rotation=allowed)}))
    period = c.UpdateKey(request(), KEY, c.KeyChanges(rotation_period_ms=HOUR_MS))
    assert [outcome.changed for outcome in (world.rotate(1), world.do(period), world.stage_version())] == [
        allowed
    ] * 3
