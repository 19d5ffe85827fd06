"""Rotations of keys with a lead time: the ledger's plan, with the leader's steps."""

from itertools import pairwise

import pytest

from ledgers.audit_replay import catch_up, save, texts
from ledgers.lead_time_world import KEY, LEAD_MS, PERIOD_MS, LeadTimeWorld
from ledgers.ledger_world import NODES, request
from qkms_node.keys.grade import Grade
from qkms_node.ledger import commands as c
from qkms_node.ledger.history.records import HistoryCause
from qkms_node.ledger.keys.lead_time import MAX_PAUSE_MS, STAGING_MS
from qkms_node.ledger.keys.records import VersionState
from qkms_node.ledger.members.cluster_version import SERVICES, required_version
from qkms_node.ledger.members.records import MemberRecord, MemberRole

UNTIL_STAGING_MS = PERIOD_MS - LEAD_MS - STAGING_MS


@pytest.fixture
def world():
    return LeadTimeWorld.begin()


def begin_rotation(world):
    assert world.do(c.BeginRotation(request(), KEY), 0).changed
    world.run()


def expect_activation(world, number, after_ms):
    world.run(after_ms - 1)
    assert world.published[1] == number
    assert world.key.next_rotation_ms == world.time_ms + 1
    world.run(1)
    assert world.key.primary == number


def test_the_period_stays_the_period(world):
    world.run(UNTIL_STAGING_MS - 1)
    assert world.published == ([1], 0)
    world.run(1)
    assert world.published == ([1], 2)
    world.run(4 * PERIOD_MS)
    times = [version.activate_ms for _, version in sorted(world.state.versions.items()) if version.activate_ms]
    assert [later - earlier for earlier, later in pairwise(times)] == [PERIOD_MS] * 4


def test_a_version_is_published_only_after_its_validation_and_the_lead_time_counts_from_then(world):
    world.do(c.AdvanceTime(), UNTIL_STAGING_MS)
    world.do(world.propose())
    world.confirm_staged(NODES[:1])
    world.do(c.AdvanceTime(), PERIOD_MS)
    assert (world.propose(), world.published) == (None, ([1], 0))
    expect_activation(world, 2, LEAD_MS)


def test_a_request_rotates_once(world):
    world.run(LEAD_MS)
    assert world.do(c.BeginRotation(request(), KEY), 0).key.next_rotation_ms == world.time_ms + LEAD_MS
    assert not world.do(c.BeginRotation(request(), KEY), 0).changed
    expect_activation(world, 2, LEAD_MS)
    world.run(UNTIL_STAGING_MS - 1)
    assert world.key.version_count == 2


def test_activation_is_refused_with_the_time_left_unless_it_is_an_emergency(world):
    world.stage_version()
    world.confirm_staged()
    assert world.do(c.ActivateVersion(request(), KEY, 2, 1, immediately=True)).code == "VERSION_NOT_VALIDATED"
    world.validate(2)
    refused = world.activate(2, 1, later_ms=40_000)
    assert (refused.code, refused.metadata) == ("ACTIVATION_TOO_EARLY", {"wait_ms": str(LEAD_MS - 40_000)})
    assert world.do(c.ActivateVersion(request(), KEY, 2, 1, immediately=True)).changed


def test_the_version_of_an_operator_is_left_alone(world):
    world.stage_version()
    world.confirm_staged()
    world.validate(2)
    world.run(2 * PERIOD_MS)
    assert world.published == ([1], 2)
    assert world.do(c.BeginRotation(request(), KEY)).code == "ROTATION_PENDING"
    assert world.do(c.ActivateVersion(request(), KEY, 2, 1, as_rotation=True)).code == "PROPOSAL_STALE"
    assert world.activate(2, 1).changed
    expect_activation(world, 3, PERIOD_MS)


def test_an_abort_cancels_a_request_and_only_postpones_a_rotation_by_period(world):
    begin_rotation(world)
    world.do(c.AbortVersion(request(), KEY, 2, ""), 0)
    world.run(UNTIL_STAGING_MS - 1)
    assert world.key.version_count == 2
    world.run(1)
    world.do(c.AbortVersion(request(), KEY, 3, ""), 0)
    world.run(MAX_PAUSE_MS - 1)
    assert world.published == ([1], 0)
    expect_activation(world, 4, 1 + LEAD_MS)


def test_a_request_outlives_a_rejected_version(world):
    begin_rotation(world)
    world.do(c.RejectVersion(KEY, 2, "node-3", "cannot be unwrapped"))
    expect_activation(world, 3, MAX_PAUSE_MS + LEAD_MS)


def test_a_version_whose_voters_have_left_is_replaced(world):
    world.do(c.BeginRotation(request(), KEY))
    world.do(world.propose())
    world.state.members.become({"node-1": MemberRecord("node-1", "a:1", "a:2", "a", MemberRole.VOTER)})
    assert isinstance(world.propose(), c.AbortVersion)


@pytest.mark.parametrize(
    ("changes", "after_ms"),
    [
        ({"rotation_period_ms": 2 * PERIOD_MS}, PERIOD_MS + LEAD_MS + STAGING_MS),
        ({"rotation_period_ms": LEAD_MS + 1}, LEAD_MS),
        ({"lead_time_ms": 2 * LEAD_MS}, 2 * LEAD_MS),
        ({"lead_time_ms": 0}, LEAD_MS + STAGING_MS),
    ],
    ids=str,
)
def test_changed_settings_apply_to_the_published_version(world, changes, after_ms):
    world.run(UNTIL_STAGING_MS)
    assert world.update(**changes).changed
    expect_activation(world, 2, after_ms)


def test_ending_the_period_withdraws_the_published_version(world):
    world.run(UNTIL_STAGING_MS)
    world.update(rotation_period_ms=0)
    world.run(PERIOD_MS)
    assert (world.published, world.key.staged, world.key.next_rotation_ms) == (([1], 0), 0, 0)


def test_the_lead_time_starts_again_when_a_key_is_enabled(world):
    begin_rotation(world)
    world.do(c.DisableKey(request(), KEY))
    world.run(PERIOD_MS)
    assert world.published == ([], 0)
    world.do(c.EnableKey(request(), KEY))
    expect_activation(world, 2, LEAD_MS)


@pytest.mark.parametrize("lead_ms", [LEAD_MS // 2, 2 * LEAD_MS])
def test_a_changed_lead_time_counts_from_when_the_key_was_enabled(world, lead_ms):
    begin_rotation(world)
    world.do(c.DisableKey(request(), KEY))
    world.run(PERIOD_MS)
    world.do(c.EnableKey(request(), KEY))
    world.update(lead_time_ms=lead_ms)
    expect_activation(world, 2, lead_ms)


def test_the_lead_time_starts_again_when_a_survivor_continues_alone(world):
    begin_rotation(world)
    world.do(c.StartHistory(request(), "node-1", HistoryCause.CONTINUED_ALONE, world.time_ms), 2 * LEAD_MS)
    expect_activation(world, 2, LEAD_MS)


def test_a_compromised_version_is_replaced_at_once(world):
    assert world.rotate(1).code == "ACTIVATION_TOO_EARLY"
    world.do(c.CompromiseVersion(request(), KEY, 1, ""))
    assert world.rotate(1).changed
    begin_rotation(world)
    world.do(c.CompromiseVersion(request(), KEY, 2, ""))
    world.run()
    assert world.published == ([3], 0)


def test_the_return_of_qkd_respects_the_lead_time():
    world = LeadTimeWorld.begin(Grade.PQC, prefer_qkd=True, rotation_period_ms=0)
    world.root(2)
    expect_activation(world, 2, LEAD_MS)
    world.run(PERIOD_MS)
    assert (world.key.version_count, world.state.versions[KEY, 2].grade) == (2, Grade.QKD_PQC)


def test_a_version_that_falls_short_of_new_requirements_is_replaced(world):
    world.root(2, Grade.PQC)
    begin_rotation(world)
    world.root(3)
    assert world.update(required_grade=Grade.QKD).changed
    expect_activation(world, 3, world.key.next_rotation_ms - world.time_ms + MAX_PAUSE_MS + LEAD_MS)


def test_an_import_that_would_sign_at_once_is_refused(world):
    key = c.CreateKey(request(), KEY, "ED25519", 0, 0, {}, None)
    version = c.ImportedVersion(2, b"w", b"c")
    command = c.ImportKey(request(), key, 1, (version,), NODES, c.WhenPresent.APPEND, numbered_here=True)
    assert world.do(command).code == "ACTIVATION_TOO_EARLY"
    world.update(lead_time_ms=0)
    assert world.do(command).key.primary == 2


def test_settings_that_do_not_fit_are_refused(world):
    assert world.update(lead_time_ms=PERIOD_MS).code == "INVALID_FIELD"
    assert world.update(rotation_period_ms=LEAD_MS).code == "INVALID_FIELD"
    world.create("aes")
    assert world.do(c.UpdateKey(request(), "aes", c.KeyChanges(lead_time_ms=1))).code == "ALGORITHM_UNSUITABLE"
    assert world.do(c.BeginRotation(request(), "aes")).code == "ILLEGAL_TRANSITION"


def test_every_step_needs_the_cluster_version(world):
    version = world.make_version()
    for command in (
        c.CreateKey(request(), KEY, "ED25519", 0, 0, {}, None, lead_time_ms=1),
        c.CreateKey(request(), KEY, "ED25519", 0, 0, {}, None, allow_older_versions=True),
        c.UpdateKey(request(), KEY, c.KeyChanges(lead_time_ms=0)),
        c.UpdateKey(request(), KEY, c.KeyChanges(allow_older_versions=False)),
        c.BeginRotation(request(), KEY),
        c.RotateKey(request(), KEY, 1, version, immediately=True),
        c.StageVersion(request(), KEY, version, NODES, automatic=True),
        c.AbortVersion(request(), KEY, 2, "", automatic=True),
        *(
            c.ActivateVersion(request(), KEY, 2, 1, **{f: True})
            for f in ("immediately", "automatic", "as_rotation")
        ),
    ):
        assert required_version(command) == SERVICES, command


def test_after_a_restore_the_old_version_signs_until_a_new_one_was_published(world):
    world.update(rotation_period_ms=0)
    backup = save(world)
    begin_rotation(world)
    world.run(LEAD_MS)
    restored, findings = catch_up(backup, world)
    assert (findings.rotations, findings.unapplied) == ({}, [])
    assert "version 1 signs until" in texts(findings.applied)[f"keys/{KEY}"]
    assert restored.versions[KEY, 1].state is VersionState.ACTIVE
    after = LeadTimeWorld(restored, world.time_ms)
    after.do(c.AdvanceTime(), 5)
    expect_activation(after, 2, LEAD_MS)


@pytest.mark.parametrize("is_aborted", [False, True])
def test_a_restore_repeats_a_request_unless_it_was_cancelled(world, is_aborted):
    backup = save(world)
    begin_rotation(world)
    if is_aborted:
        world.do(c.AbortVersion(request(), KEY, 2, ""))
    after = LeadTimeWorld(catch_up(backup, world)[0], world.time_ms)
    after.run(LEAD_MS)
    assert after.key.primary == (1 if is_aborted else 2)


def test_a_restore_keeps_a_request_whose_version_a_voter_rejected(world):
    begin_rotation(world)
    backup = save(world)
    world.do(c.RejectVersion(KEY, 2, "node-3", "cannot be unwrapped"))
    after = LeadTimeWorld(catch_up(backup, world)[0], world.time_ms)
    after.run(MAX_PAUSE_MS + LEAD_MS)
    assert after.key.primary == 3


@pytest.mark.parametrize(
    "changes", [{"min_decrypt": 2}, {"min_encrypt": 2}, {"required_grade": Grade.QKD}], ids=str
)
def test_a_restore_rotates_at_once_if_the_old_version_may_no_longer_sign(changes):
    world = LeadTimeWorld.begin(Grade.PQC, rotation_period_ms=0)
    world.root(2)
    backup = save(world)
    begin_rotation(world)
    world.run(LEAD_MS)
    assert world.update(**changes).changed
    restored, findings = catch_up(backup, world)
    assert (findings.rotations, restored.versions[KEY, 1].state) == ({KEY: 1}, VersionState.DEACTIVATED)
    after = LeadTimeWorld(restored, world.time_ms)
    assert after.do(c.RotateKey(request(), KEY, 1, after.make_version())).changed
