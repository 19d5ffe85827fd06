"""A repeated destruction never claims a grace period that the version does not have."""

import pytest

from ledgers.ledger_world import HOUR_MS, LedgerWorld, new, request
from qkms_node.ledger import commands as c
from qkms_node.ledger.keys.records import TransitRecord
from qkms_node.ledger.keys.versions import SAME_GRACE

DAY_MS = 24 * HOUR_MS


def start(cluster_version=16):
    """Returns a ledger with a key of Vault's API, whose version 1 is destroyed in a day."""
    world = LedgerWorld()
    world.root(1)
    world.state.cluster_versions[cluster_version] = 0
    world.do(c.CreateKey(request(), "payments", "AES_256_GCM", 0, 0, {}, new(1), transit=TransitRecord()))
    world.rotate(1)
    assert world.do(c.DestroyVersion(request(), "payments", 1, DAY_MS)).changed
    return world


def choose(world, grace_ms):
    return world.do(c.DestroyVersion(request(), "payments", 1, grace_ms, is_grace_chosen=True), HOUR_MS)


@pytest.mark.parametrize("grace_ms", [0, 30 * DAY_MS])
def test_another_grace_is_refused_until_the_version_is_restored(grace_ms):
    world = start()
    due_ms = world.time_ms + DAY_MS
    refused = choose(world, grace_ms)
    assert (refused.code, refused.metadata["destroy_ms"]) == ("ILLEGAL_TRANSITION", str(due_ms))
    world.do(c.RestoreVersion(request(), "payments", 1))
    assert not world.state.graces
    assert choose(world, grace_ms).version.destroy_ms == world.time_ms + grace_ms


def test_the_same_grace_and_any_default_succeed():
    world = start()
    assert choose(world, DAY_MS).note == SAME_GRACE
    assert not world.do(c.DestroyVersion(request(), "payments", 1, 2 * DAY_MS)).code
    world.do(c.AdvanceTime(), DAY_MS)
    assert not world.state.versions["payments", 1].wrapped
    assert not world.state.graces


def test_a_grace_from_before_the_upgrade_is_neither_refused_nor_confirmed():
    world = start(15)
    world.state.cluster_versions[16] = 0
    assert choose(world, 30 * DAY_MS).note == "already DESTROY_SCHEDULED"


def test_the_grace_follows_a_discarded_key():
    world = start()
    kept = world.do(c.DiscardKey(request(), "payments", DAY_MS)).key
    assert ("payments", 1) not in world.state.graces
    world.do(c.RecoverKey(request(), "payments", kept.delete_ms))
    assert choose(world, DAY_MS).note == SAME_GRACE
    kept = world.do(c.DiscardKey(request(), "payments", DAY_MS)).key
    world.do(c.PurgeKey(request(), "payments", kept.delete_ms))
    assert not world.state.graces
