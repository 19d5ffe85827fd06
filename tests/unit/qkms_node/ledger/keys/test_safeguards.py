"""The properties of a key's protection, and the commands that are refused because they would undo it."""

import pytest
from msgspec.structs import replace

from ledgers.ledger_world import HOUR_MS, NODES, new, request, seeded
from qkms_node.keys.grade import Grade
from qkms_node.ledger import commands as c
from qkms_node.ledger.history.records import HistoryCause
from qkms_node.ledger.keys import protection as p
from qkms_node.ledger.keys.records import TransitRecord
from qkms_node.ledger.keys.usage import Use, version_for
from qkms_node.ledger.kmip.labels import AES_256, OWNED
from qkms_node.ledger.kmip.records import KmipRecord, Restrictions
from qkms_node.ledger.members.cluster_version import RELEASE_0_3, RELEASE_0_4
from qkms_node.ledger.state import Refusal
from qkms_node.service.keys.rotation_steps import Action, choose_step

KEY = "kmip-a"
OBJECT = {"kmip": KmipRecord(AES_256, restrictions=Restrictions(activate_s=1))}
both_forms = pytest.mark.parametrize("form", [OBJECT, {"labels": OWNED}], ids=["record", "labels"])


def creation(**settings):
    return replace(c.CreateKey(request(), KEY, "AES_256_GCM", 0, 0, {}, new(1)), **settings)


def begin(**settings):
    """A cluster of 0.3.0 with one key."""
    world = seeded()
    world.do(c.RaiseVersion(RELEASE_0_3))
    assert world.do(creation(**settings)).changed
    return world


def upgrade(world):
    assert world.do(c.RaiseVersion(RELEASE_0_4)).changed


def update(world, **changes):
    return world.do(c.UpdateKey(request(), KEY, c.KeyChanges(**changes))).code


def importing(numbers, when):
    versions = tuple(c.ImportedVersion(n, b"w", new(n).check_value) for n in numbers)
    return c.ImportKey(request(), creation(new=None, transit=TransitRecord()), 1, versions, NODES, when)


@pytest.mark.parametrize(
    ("settings", "expected"),
    [
        ({}, "OPEN FREE NEVER RANDOMIZED"),
        ({"deletion_protection": True, "exportable": True}, "LOCKED FREE IN_CLEAR RANDOMIZED"),
        (
            {"deletion_protection": True, "transit": TransitRecord(convergent=True)},
            "GUARDED FREE CAN_BE_ENABLED DETERMINISTIC",
        ),
        (
            {"deletion_protection": True, "transit": TransitRecord(pinned=True, imported=True)},
            "LOCKED BY_IMPORT CAN_BE_ENABLED RANDOMIZED",
        ),
        ({"transit": TransitRecord(imported=True, allow_rotation=True)}, "OPEN FREE CAN_BE_ENABLED RANDOMIZED"),
        (
            {"exportable": True, "kmip": KmipRecord(AES_256, restrictions=Restrictions(sensitive=True))},
            "OPEN FIXED WRAPPED_ONLY RANDOMIZED",
        ),
    ],
)
def test_properties_follow_from_the_record(settings, expected):
    key = begin(**settings).state.keys[KEY]
    derivations = p.derive_deletion, p.derive_rotation, p.derive_export, p.derive_encryption
    assert [derive(key).name for derive in derivations] == expected.split()


# KMIP objects.


@both_forms
def test_an_object_gets_no_further_version(form):
    world = begin(**form)
    assert world.stage_version(KEY).changed
    upgrade(world)
    commands = [
        c.RotateKey(request(), KEY, 1, new(3)),
        c.BeginRotation(request(), KEY),
        c.StageVersion(request(), KEY, new(3), NODES),
        c.OpenImport(request(), KEY, "i", 2, b"public", 1, b"sealed", HOUR_MS),
        c.ImportVersion(request(), KEY, "i", new(3), NODES),
        c.ActivateVersion(request(), KEY, 2, 1),
        importing([1, 3], c.WhenPresent.MERGE),
        c.UpdateKey(request(), KEY, c.KeyChanges(rotation_period_ms=HOUR_MS)),
        c.UpdateKey(request(), KEY, c.KeyChanges(prefer_qkd=True)),
    ]
    for command in commands:
        outcome = world.do(command)
        assert (outcome.code, "ReKey" in outcome.message) == ("ILLEGAL_TRANSITION", True), command
    assert world.do(c.AbortVersion(request(), KEY, 2, "")).changed


def test_an_object_in_labels_gets_its_first_version():
    world = begin(labels=OWNED, new=None)
    upgrade(world)
    assert world.stage_version(KEY).changed


def test_the_schedule_of_an_object_is_ignored_and_may_be_sent_again_or_removed():
    world = begin(**OBJECT, rotation_period_ms=HOUR_MS)
    upgrade(world)
    world.do(c.AdvanceTime(), HOUR_MS)
    assert choose_step(world.state, world.state.keys[KEY], world.state.rotation_due[KEY], world.time_ms) is None
    assert [update(world, rotation_period_ms=period_ms) for period_ms in (HOUR_MS, 0)] == ["", ""]


def test_the_leader_aborts_the_version_that_it_has_staged_for_an_object():
    world = begin(**OBJECT, algorithm="RSA_2048", lead_time_ms=HOUR_MS)
    world.do(c.BeginRotation(request(), KEY))
    assert world.do(c.StageVersion(request(), KEY, new(2), NODES, automatic=True)).changed
    upgrade(world)
    step = choose_step(world.state, world.state.keys[KEY], world.state.rotation_due[KEY], world.time_ms)
    assert step.action is Action.ABORT
    assert world.do(step.build_command(None, NODES)).changed


@both_forms
def test_the_first_version_of_a_rotated_object_stays_in_use(form):
    world = begin(**form)
    world.rotate(1, key_id=KEY)
    world.rotate(2, key_id=KEY)
    assert update(world, min_encrypt=3) == ""
    upgrade(world)
    assert update(world, min_decrypt=2) == "MIN_VERSION_TOO_HIGH"
    assert [update(world, min_encrypt=number) for number in (3, 2, 1, 2)] == ["", "", "", "MIN_VERSION_TOO_HIGH"]
    assert world.do(c.DestroyVersion(request(), KEY, 1, 0)).code == "VERSION_IS_PRIMARY"
    assert world.do(c.DestroyVersion(request(), KEY, 2, 0)).changed


@both_forms
@pytest.mark.parametrize("end", [c.DeactivateVersion, c.DisableVersion])
def test_later_versions_of_a_destroyed_object_only_decrypt(form, end):
    world = begin(**form)
    world.rotate(1, key_id=KEY)
    upgrade(world)
    world.do(end(request(), KEY, 1))
    assert version_for(world.state, KEY, 2, Use.PROTECT)
    assert world.do(c.DestroyVersion(request(), KEY, 1, HOUR_MS)).changed
    assert version_for(world.state, KEY, 2, Use.PROCESS)
    for use in (Use.PROTECT, Use.EXPORT):
        with pytest.raises(Refusal, match="destroyed KMIP object"):
            version_for(world.state, KEY, 2, use)


# Restores of backups.


def transit_key(**settings):
    world = begin(transit=TransitRecord(), **settings)
    upgrade(world)
    return world


def restoring(version):
    """The forced restore of a backup that has this one version."""
    given = c.ImportedVersion(version.version, b"w", version.check_value, create_ms=version.create_ms)
    return replace(importing([], c.WhenPresent.REPLACE), versions=(given,), grace_ms=HOUR_MS)


def test_a_compromise_outlasts_the_destruction_of_its_version():
    world = transit_key()
    backed_up = world.state.versions[KEY, 1]
    world.do(c.CompromiseVersion(request(), KEY, 1, "leaked"))
    world.do(c.DestroyVersion(request(), KEY, 1, 0))
    assert world.do(restoring(backed_up)).code == "VERSION_COMPROMISED"
    assert world.state.versions[KEY, 1].check_value == b""
    assert world.do(restoring(replace(backed_up, check_value=b"other", create_ms=1))).changed


@pytest.mark.parametrize(
    ("changes", "lifted"),
    [
        ({"required_grade": Grade.QKD}, 0),
        ({"refuse_relays": True}, False),
        ({"max_qber": 0.05}, 0.0),
        ({"required_context": ("tenant",)}, ()),
    ],
)
def test_a_forced_restore_drops_no_demand(changes, lifted):
    world = transit_key()
    [name] = changes
    assert update(world, **changes) == ""
    outcome = world.do(importing([1], c.WhenPresent.REPLACE))
    assert (outcome.code, name in outcome.message) == ("ILLEGAL_TRANSITION", True)
    assert update(world, **{name: lifted}) == ""
    assert world.do(importing([1], c.WhenPresent.REPLACE)).changed


def test_a_forced_restore_may_replace_a_derived_key_by_another_type():
    world = begin(transit=TransitRecord(derived=True), required_context=("context",))
    upgrade(world)
    assert world.do(importing([1], c.WhenPresent.REPLACE)).changed


# Minimum versions.


def skip_numbers(world):
    """Starts a history, as a restore does, and returns its first version number."""
    assert world.do(c.StartHistory(request(), "node-1", HistoryCause.LOSS_ACCEPTED, world.time_ms)).changed
    return world.state.first_version


def configure(world, minimum):
    return world.do(c.ConfigureKey(request(), KEY, c.KeyChanges(min_decrypt=minimum, min_encrypt=minimum)))


def test_a_minimum_names_a_version_and_not_a_gap():
    world = transit_key()
    latest = skip_numbers(world)
    world.rotate(1, key_id=KEY)
    assert f"skip from 1 to {latest}" in configure(world, latest - 2).message
    assert [update(world, **{name: 2}) for name in ("min_decrypt", "min_encrypt")] == ["INVALID_FIELD"] * 2
    assert [configure(world, each).code for each in (1, 0, latest + 1, latest)] == [
        "",
        "",
        "MIN_VERSION_TOO_HIGH",
        "",
    ]
    assert [world.do(c.TrimKey(request(), KEY, each, 0)).code for each in (2, latest)] == ["INVALID_FIELD", ""]


def test_a_minimum_from_an_earlier_release_may_be_sent_again_but_trims_nothing():
    world = begin(transit=TransitRecord())
    latest = skip_numbers(world)
    world.rotate(1, key_id=KEY)
    assert configure(world, latest - 2).changed
    upgrade(world)
    assert configure(world, latest - 2).code == ""
    assert world.do(c.TrimKey(request(), KEY, latest - 2, 0)).code == "INVALID_FIELD"


def test_a_minimum_below_the_first_version_excludes_nothing():
    world = seeded()
    upgrade(world)
    first = skip_numbers(world)
    world.create(KEY)
    assert update(world, min_decrypt=first - 2) == ""


def test_a_vault_key_stays_while_a_kmip_client_has_it_activated():
    world = begin(transit=TransitRecord(), labels={"kmip-activated": "5"})
    upgrade(world)
    assert not update(world, labels={"team": "x"})
    assert world.state.keys[KEY].labels == {"kmip-activated": "5", "team": "x"}
    for command in (c.DiscardKey(request(), KEY, HOUR_MS), importing([1], c.WhenPresent.REPLACE)):
        assert "a KMIP client uses" in world.do(command).message
    assert not update(world, labels={"kmip-activated": "0"})
    assert world.do(c.DiscardKey(request(), KEY, HOUR_MS)).changed


def test_two_forced_restores_do_not_undo_a_disable():
    world = begin(transit=TransitRecord())
    upgrade(world)
    assert world.do(c.RotateKey(request(), KEY, 1, new(2))).changed
    assert world.do(c.DisableVersion(request(), KEY, 1)).changed
    assert world.do(replace(importing([2], c.WhenPresent.REPLACE), grace_ms=HOUR_MS)).changed
    assert world.do(importing([1], c.WhenPresent.REPLACE)).code == "VERSION_DISABLED"
