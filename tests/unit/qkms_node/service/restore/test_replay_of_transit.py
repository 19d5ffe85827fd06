"""A backup with the replayed audit log has the deletions, settings and mounts that Vault's API made since."""

import random

import pytest

from ledger_models.imports import importing
from ledger_models.transit import creation, upgraded
from ledgers.audit_replay import begin, catch_up, save, texts
from ledgers.ledger_world import request
from qkms_node.ledger import commands as c
from qkms_node.ledger.keys.internal import WRAPPING_ML_KEM, WRAPPING_RSA
from qkms_node.ledger.keys.records import TransitRecord


def change(world, draw):
    name = draw.choice("ab")
    least = draw.randint(1, 3)
    kept = [key for key in world.state.keys.values() if key.delete_ms and key.key_id[0] == name]
    delete_ms = draw.choice(kept).delete_ms if kept else 1
    changes = c.KeyChanges(min_decrypt=least, min_encrypt=least, deletion_protection=draw.random() < 0.3)
    steps = (
        c.ConfigureKey(request(), name, changes, draw.random() < 0.3, draw.random() < 0.3),
        c.UpdateKey(request(), name, c.KeyChanges(deletion_protection=draw.random() < 0.3)),
        c.TrimKey(request(), name, least, 20),
        c.DiscardKey(request(), name, 20, True),
        *[c.RecoverKey(request(), name, delete_ms)] * 3,
        c.PurgeKey(request(), name, delete_ms),
        c.EnableMount(request(), name, {"description": f'"{least}"'}),
        c.TuneMount(request(), name, {"description": ""}, least > 1),
        c.DisableMount(request(), name),
    )
    world.do(draw.choice(steps), draw.choice((1, 1, 8)))


def summarize(state, now_ms):
    keys = {
        key_id: (key.transit, key.exportable, key.deletion_protection, key.min_decrypt, key.purge_ms)
        for key_id, key in state.keys.items()
    }
    versions = {place: (version.state, version.wrapped) for place, version in state.versions.items()}
    return keys, versions, dict(state.mounts.items()), [due for due in state.due if due[0] > now_ms]


@pytest.mark.slow
def test_keys_and_mounts_are_as_they_were_at_the_end_of_the_log():
    for seed in range(100):
        draw = random.Random(seed)
        world = upgraded()
        for name in "ab":
            world.do(creation(name))
            for primary in (1, 2):
                world.rotate(primary, key_id=name)
        for _ in range(draw.randrange(10)):
            change(world, draw)
        backup = save(world)
        for _ in range(draw.randrange(30)):
            change(world, draw)
        restored, findings = catch_up(backup, world)
        assert summarize(restored, world.time_ms) == summarize(world.state, world.time_ms), seed
        assert not findings.unapplied + findings.lost, seed


def test_a_key_that_took_the_name_of_a_deleted_one_is_reported_as_lost():
    world = upgraded()
    world.do(creation("a"))
    backup = save(world)
    kept = world.do(c.DiscardKey(request(), "a", 1_000)).key
    world.do(creation("a"))
    world.rotate(1, key_id="a")
    restored, findings = catch_up(backup, world)
    assert set(restored.keys) == {kept.key_id}
    assert texts(findings.applied) == {"keys/a": "deleted"}
    assert list(texts(findings.lost)) == ["keys/a"]


def test_imports_after_the_backup_are_reported_as_lost():
    world = upgraded()
    world.do(creation("replaced"))
    world.do(importing([1, 2], key={"key_id": "extended"}))
    backup = save(world)
    for name, when in (("new", "MERGE"), ("extended", "MERGE"), ("replaced", "REPLACE")):
        assert world.do(importing([1, 2, 3], c.WhenPresent[when], key={"key_id": name}, grace_ms=1_000)).changed
    restored, findings = catch_up(backup, world)
    assert set(restored.keys) == set(world.state.keys) - {"new", "replaced"}
    assert set(texts(findings.lost)) == {"keys/new", "keys/replaced", "keys/extended/versions/3"}
    assert "primary version is lost" in texts(findings.unapplied)["keys/extended"]


def test_wrapping_keys_are_neither_reported_nor_left_to_the_operator_to_rotate():
    world = upgraded()
    world.do(creation(WRAPPING_RSA))
    backup = save(world)
    assert world.rotate(1, key_id=WRAPPING_RSA).changed
    assert world.do(creation(WRAPPING_ML_KEM)).changed
    _, findings = catch_up(backup, world)
    assert (findings.lost, findings.applied, findings.rotations) == ([], [], {})


def test_the_compromise_of_a_lost_import_reaches_the_key_that_it_replaced():
    world = begin(12)
    key = {"key_id": "k", "transit": TransitRecord()}
    assert world.do(importing([1, 2], key=key)).changed
    backup = save(world)
    assert world.do(importing([1, 2], c.WhenPresent.REPLACE, key=key, grace_ms=60_000)).changed
    assert world.do(c.CompromiseVersion(request(), "k", 2, "leaked")).changed
    restored, findings = catch_up(backup, world)
    [kept] = restored.keys.after("", "k~")
    assert [bool(restored.versions[kept, number].compromise_ms) for number in (1, 2)] == [False, True]
    assert f"keys/{kept}/versions/2" in texts(findings.applied)
    assert "mark this version again" in texts(findings.unapplied)["keys/k/versions/2"]
