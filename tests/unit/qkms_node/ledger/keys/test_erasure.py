"""A whole key is erased after its grace period, and neither a command nor a restore brings it back into use."""

import pytest

from ledger_models.erasures import KEY, ErasuresInAnyOrder
from ledger_models.recoveries import recovery
from ledgers.audit_replay import begin, catch_up, go_back, save
from ledgers.ledger_machine import FEW_AND_MANY, run
from ledgers.ledger_world import HOUR_MS, new, request
from qkms_node.ledger import commands as c
from qkms_node.ledger.keys.erasure import as_scheduled
from qkms_node.ledger.keys.records import TransitRecord
from qkms_node.ledger.store.snapshot import restore, snapshot
from qkms_node.service.restore.replay.keys import UNKNOWN_GRACE_MS

GRACE_MS = 60_000
sources = pytest.mark.parametrize("lines", [None, ()], ids=["audit log", "last state"])


@pytest.fixture
def world():
    world = begin(22)
    world.do(c.CreateKey(request(), KEY, "AES_256_GCM", 0, 0, {}, new(1), transit=TransitRecord()))
    world.rotate(1)
    return world


def erase(world):
    return world.do(c.EraseKey(request(), KEY, GRACE_MS)).key


def wait_for_erasure(world):
    world.do(c.AdvanceTime(), GRACE_MS)
    assert KEY in world.state.tombstones


@FEW_AND_MANY
def test_erasures_in_any_order(examples):
    run(ErasuresInAnyOrder, examples)


def test_a_version_that_is_already_scheduled_goes_with_its_key(world):
    world.do(c.DestroyVersion(request(), KEY, 1, 32 * 24 * HOUR_MS))
    key = erase(world)
    assert {as_scheduled(key, each).destroy_ms for each in world.state.versions.values()} == {key.purge_ms}
    assert not world.do(c.PostponeErasure(KEY, 1)).changed
    wait_for_erasure(world)
    assert not world.state.versions
    assert [due for due in world.state.due if due[2] == KEY] == []


def test_the_name_is_never_free(world):
    creation = c.CreateKey(request(), KEY, "AES_256_GCM", 0, 0, {}, new(1), transit=TransitRecord())
    erase(world)
    assert world.do(c.DiscardKey(request(), KEY, 0)).code == "ILLEGAL_TRANSITION"
    assert world.do(creation).code == "KEY_EXISTS"
    wait_for_erasure(world)
    assert world.do(creation).code == "KEY_EXISTS"


def test_an_outage_does_not_count_as_grace(world):
    due_ms = erase(world).purge_ms
    world.do(c.AdvanceTime(), HOUR_MS)
    assert world.state.keys[KEY].purge_ms == due_ms + HOUR_MS
    wait_for_erasure(world)


def test_a_key_that_is_recovered_on_purpose_is_disabled_and_stays(world):
    erase(world)
    backup = save(world)
    wait_for_erasure(world)
    assert world.do(recovery(backup, 1, 2, replaces=False)).code == "KEY_DELETED"
    key = world.do(recovery(backup, 1, 2)).key
    assert key.disabled
    assert not key.purge_ms


def test_a_restore_replays_each_step(world):
    backup = save(world)
    for command in (c.EraseKey(request(), KEY, GRACE_MS), c.RestoreKey(request(), KEY)):
        key = world.do(command).key
        restored = catch_up(restore(snapshot(backup)), world)[0].keys[KEY]
        assert (restored.disabled, restored.purge_ms) == (True, key.purge_ms)
    erase(world)
    wait_for_erasure(world)
    restored, findings = catch_up(backup, world)
    assert KEY in restored.tombstones
    assert not restored.versions
    assert [each.text for each in findings.applied] == ["erased"]


@sources
@pytest.mark.parametrize("is_finished", [False, True])
def test_going_back_keeps_an_erasure_with_time_to_cancel_it(world, lines, is_finished):
    backup = save(world)
    erase(world)
    if is_finished:
        wait_for_erasure(world)
    key = go_back(backup, world, lines=lines).state.keys[KEY]
    assert key.disabled
    assert key.purge_ms >= backup.time_ms + UNKNOWN_GRACE_MS


@sources
def test_going_back_does_not_erase_a_key_whose_erasure_was_cancelled(world, lines):
    backup = save(world)
    erase(world)
    world.do(c.RestoreKey(request(), KEY))
    key = go_back(backup, world, lines=lines).state.keys[KEY]
    assert key.disabled
    assert not key.purge_ms


@sources
def test_an_intruders_erasure_can_be_skipped(world, lines):
    backup = save(world)
    erase(world)
    wait_for_erasure(world)
    kept = [each.record.n for each in go_back(backup, world, lines=lines).later if each.is_kept]
    assert len(kept) == 1
    assert go_back(backup, world, lines=lines, skipped=kept).state.keys[KEY] == backup.keys[KEY]
