"""Each condition that delays an erasure, or the reuse of a deleted key's name, holds by itself."""

import pytest
from msgspec.structs import replace

from ledgers.ledger_world import HOUR_MS, new, request, seeded
from qkms.grace_period import DAY_MS, LONG_GRACE_MS
from qkms_node.ledger import commands as c
from qkms_node.ledger.keys.grace import choose_grace, find_later_erasure, lengthen_graces
from qkms_node.ledger.keys.records import TransitRecord
from qkms_node.ledger.members.cluster_version import SUPPORTED

KEY = "payments"
LEASE_MS = 60_000


@pytest.fixture
def world():
    world = seeded()
    world.do(c.RaiseVersion(SUPPORTED))
    assert create(world).changed
    return world


def create(world):
    return world.do(c.CreateKey(request(), KEY, "AES_256_GCM", 0, LEASE_MS, {}, new(1), transit=TransitRecord()))


def change(world, **fields):
    world.state.keys[KEY] = replace(world.state.keys[KEY], **fields)


def test_an_outage_does_not_count_towards_the_grace_of_a_deleted_key(world):
    kept = world.do(c.DiscardKey(request(), KEY, DAY_MS)).key
    world.do(c.AdvanceTime(), 2 * DAY_MS)
    assert world.state.keys[kept.key_id].purge_ms == kept.purge_ms + 2 * DAY_MS
    assert world.do(c.RecoverKey(request(), KEY, kept.delete_ms)).changed


@pytest.mark.parametrize("grace_ms", [0, DAY_MS])
def test_a_deleted_key_holds_its_name_until_its_leases_have_ended(world, grace_ms):
    change(world, allow_leases=True)
    kept = world.do(c.DiscardKey(request(), KEY, grace_ms)).key
    world.do(c.AdvanceTime(), LEASE_MS // 2)
    assert create(world).code == "ACTIVATION_TOO_EARLY"
    assert world.do(c.PurgeKey(request(), KEY, kept.delete_ms)).code == "ACTIVATION_TOO_EARLY"
    world.do(c.AdvanceTime(), LEASE_MS // 2)
    assert create(world).changed


def test_a_longer_lease_from_earlier_settings_holds_the_name_too(world):
    change(world, allow_leases=True, stale_until_ms=world.time_ms + 3 * LEASE_MS)
    world.do(c.DiscardKey(request(), KEY, 0))
    world.do(c.AdvanceTime(), 2 * LEASE_MS)
    assert create(world).code == "ACTIVATION_TOO_EARLY"


def test_only_the_leased_key_itself_is_recovered_during_its_leases(world):
    plain = world.do(c.DiscardKey(request(), KEY, DAY_MS)).key
    assert create(world).changed
    change(world, allow_leases=True)
    leased = world.do(c.DiscardKey(request(), KEY, DAY_MS)).key
    assert world.do(c.RecoverKey(request(), KEY, plain.delete_ms)).code == "ACTIVATION_TOO_EARLY"
    assert world.do(c.RecoverKey(request(), KEY, leased.delete_ms)).changed


def test_only_an_old_version_of_a_key_in_use_gets_the_long_grace(world):
    world.rotate(1)
    assert [choose_grace(world.state, KEY, number, DAY_MS) for number in (1, 2)] == [LONG_GRACE_MS, DAY_MS]
    change(world, disabled=True)
    assert choose_grace(world.state, KEY, 1, DAY_MS) == DAY_MS


@pytest.mark.parametrize("ending", ["disabled key", "destroyed primary"])
def test_no_caller_holds_back_the_erasure_of_a_whole_key(world, ending):
    world.rotate(1)
    world.do(c.DestroyVersion(request(), KEY, 1, DAY_MS))
    later_ms = world.time_ms + HOUR_MS
    assert find_later_erasure(world.state, KEY, 1, later_ms) == later_ms + DAY_MS
    if ending == "disabled key":
        change(world, disabled=True)
    else:
        assert world.do(c.DisableVersion(request(), KEY, 2)).changed
        assert world.do(c.DestroyVersion(request(), KEY, 2, DAY_MS)).changed
    assert find_later_erasure(world.state, KEY, 1, later_ms) is None


def test_a_call_never_brings_an_erasure_forward(world):
    world.rotate(1)
    due_ms = world.do(c.DestroyVersion(request(), KEY, 1, DAY_MS)).version.destroy_ms
    assert find_later_erasure(world.state, KEY, 1, world.time_ms - HOUR_MS) == due_ms


@pytest.mark.parametrize(("grace_ms", "expected_ms"), [(DAY_MS, LONG_GRACE_MS), (90 * DAY_MS, 90 * DAY_MS)])
def test_enabling_a_key_lengthens_the_default_grace_and_shortens_no_other(world, grace_ms, expected_ms):
    world.rotate(1)
    world.do(c.DestroyVersion(request(), KEY, 1, grace_ms))
    lengthen_graces(world.state, KEY)
    assert world.state.versions[KEY, 1].destroy_ms == world.time_ms + expected_ms
