"""Versions come back from a backup with their marks, and never protect data again."""

import pytest
from msgspec.structs import replace

from ledger_models.recoveries import KEY, RecoveriesInAnyOrder, begin, recovery
from ledgers.ledger_machine import FEW_AND_MANY, run
from ledgers.ledger_world import request
from qkms_node.keys.grade import Grade
from qkms_node.ledger import commands as c
from qkms_node.ledger.apply import apply
from qkms_node.ledger.keys.records import TransitRecord
from qkms_node.ledger.keys.records import VersionState as S
from qkms_node.ledger.kmip.labels import ACTIVATED, AES_256
from qkms_node.ledger.kmip.objects import list_names
from qkms_node.ledger.kmip.records import KmipRecord, Name
from qkms_node.ledger.store.references import missing_record
from qkms_node.ledger.store.snapshot import restore, snapshot


def destroy(world, number):
    world.do(c.DisableVersion(request(), KEY, number))
    world.do(c.DestroyVersion(request(), KEY, number, 0))
    world.do(c.AdvanceTime())


@FEW_AND_MANY
def test_recoveries_in_any_order(examples):
    run(RecoveriesInAnyOrder, examples, only_ever=RecoveriesInAnyOrder.COMMANDS - {c.RecoverVersions})


@pytest.mark.parametrize("code", ["GRADE_TOO_LOW", "QUOTA_EXCEEDED", "KEY_EXISTS", "PROPOSAL_STALE"])
def test_an_unfit_recovery_is_refused(code):
    world = begin(2)
    command = recovery(restore(snapshot(world.state)), 1)
    destroy(world, 1)
    match code:
        case "GRADE_TOO_LOW":
            world.root(2, Grade.PQC)
            command = replace(command, epoch=2)
        case "QUOTA_EXCEEDED":
            world.do(c.CreateTenant(request(), "shop", "", (), 0, 1, 0))
            world.create("shop.other")
            command = replace(command, key=replace(command.key, key_id="shop.payments"))
        case "KEY_EXISTS":
            command = replace(command, key=replace(command.key, algorithm="ED25519"))
        case _:
            command = replace(command, epoch=2)
    assert world.do(command).code == code


def test_a_recovered_primary_version_only_decrypts():
    world = begin(1)
    backup = restore(snapshot(world.state))
    destroy(world, 1)
    assert world.do(recovery(backup, 1)).changed
    assert world.do(c.EnableVersion(request(), KEY, 1)).version.state is S.DEACTIVATED


@pytest.mark.parametrize("is_deleted", [False, True])
@pytest.mark.parametrize("case", ["object", "activated", "revoked in the backup", "native", "older cluster"])
def test_only_the_unrevoked_version_of_a_kmip_client_is_active_again(case, is_deleted):
    world = begin(1, 12 if case == "older cluster" else 13)
    marks = {"native": {}, "activated": {"labels": {ACTIVATED: "1"}}}.get(case, {"kmip": KmipRecord(AES_256)})
    world.state.keys[KEY] = replace(world.state.keys[KEY], **marks)
    if case == "revoked in the backup":
        world.do(c.DeactivateVersion(request(), KEY, 1))
    backup = restore(snapshot(world.state))
    destroy(world, 1)
    if is_deleted:
        assert world.do(c.DeleteKey(request(), KEY)).changed
    assert world.do(recovery(backup, 1)).changed
    assert world.state.versions[KEY, 1].state is S.SUSPENDED
    expected = S.ACTIVE if case in ("object", "activated") else S.DEACTIVATED
    assert world.do(c.EnableVersion(request(), KEY, 1)).version.state is expected


def test_an_object_that_was_revoked_after_the_backup_stays_deactivated():
    world = begin(1, 13)
    world.state.keys[KEY] = replace(world.state.keys[KEY], kmip=KmipRecord(AES_256))
    backup = restore(snapshot(world.state))
    world.do(c.DeactivateVersion(request(), KEY, 1))
    destroy(world, 1)
    assert world.do(recovery(backup, 1)).changed
    assert world.do(c.EnableVersion(request(), KEY, 1)).version.state is S.DEACTIVATED


@pytest.mark.parametrize(
    ("old", "later", "refusal"),
    [
        ({}, {}, ""),
        ({}, {"exportable": True}, "make these exportable"),
        ({}, {"transit": TransitRecord()}, "make these exportable"),
        ({"transit": TransitRecord()}, {"transit": TransitRecord()}, ""),
        ({"creator": "shop"}, {"creator": "other"}, "give these to its creator other"),
        ({"creator": "shop"}, {"creator": request().principal}, ""),
        ({"required_context": ("tenant",)}, {}, "not require the context tenant"),
    ],
)
def test_a_later_key_of_the_same_name_must_protect_the_versions_as_well(old, later, refusal):
    backup = begin(2).state
    world = begin(1)
    backup.keys[KEY] = replace(backup.keys[KEY], **old)
    key = world.state.keys[KEY]
    world.state.keys[KEY] = replace(key, create_ms=key.create_ms + 1, **later)
    outcome = apply(world.state, recovery(backup, 2), world.state.time_ms)
    assert (outcome.code, refusal in outcome.message) == ("KEY_EXISTS" if refusal else "", True)
    assert ((KEY, 2) in world.state.versions) == (not refusal)


@pytest.mark.parametrize(("creator", "names"), [("db", ["spare"]), ("other", ["main", "spare"])])
def test_a_recovered_object_leaves_its_name_to_the_live_object_of_its_creator(creator, names):
    def name(state, key_id, creator, *values):
        record = KmipRecord(AES_256, tuple(map(Name, values)))
        state.keys[key_id] = replace(state.keys[KEY], key_id=key_id, creator=creator, kmip=record)

    backup = begin(1).state
    world = begin(1)
    name(backup, KEY, "db", "main", "spare")
    name(world.state, "later", creator, "main")
    world.state.versions["later", 1] = world.state.versions.pop((KEY, 1))
    del world.state.keys[KEY]
    assert apply(world.state, recovery(backup, 1), world.state.time_ms).changed
    assert list_names(world.state.keys[KEY]) == names


@pytest.mark.parametrize(("cluster_version", "expected"), [(12, S.SUSPENDED), (13, S.COMPROMISED)])
def test_a_compromise_outlives_the_deletion_of_its_key(cluster_version, expected):
    world = begin(2, cluster_version)
    backup = restore(list(snapshot(world.state)))
    world.do(c.CompromiseVersion(request(), KEY, 1, "stolen"))
    world.do(c.DestroyVersion(request(), KEY, 1, 0))
    destroy(world, 2)
    world.do(c.DeleteKey(request(), KEY))
    assert not missing_record(restore(list(snapshot(world.state))))
    world.do(recovery(backup, 1, 2))
    assert [world.state.versions[KEY, number].state for number in (1, 2)] == [expected, S.SUSPENDED]
