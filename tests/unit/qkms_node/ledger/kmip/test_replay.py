"""A restore replays the restrictions of KMIP objects, and reports attributes that it cannot."""

import pytest
from msgspec.structs import replace

from ledger_models.kmip_objects import build_record, creation
from ledgers.audit_replay import begin, catch_up, save, texts
from ledgers.ledger_world import request
from qkms_node.ledger import commands as c
from qkms_node.ledger.kmip.records import Restrictions


def test_restrictions_survive_a_restore_and_lost_names_are_reported():
    world = begin(9)
    for uid in ("kmip-locked", "kmip-renamed", "kmip-served"):
        world.do(replace(creation(uid, build_record([], fresh=True), 0), exportable=True))
    backup = save(world)
    locked = Restrictions(activate_s=1, sensitive=True, extractable=False)
    changes = {
        "kmip-locked": (request(), build_record([], restrictions=locked)),
        "kmip-renamed": (request(), build_record(["secret name"])),
        "kmip-served": (replace(request(), forget=True), build_record([])),
    }
    for uid, (asked, record) in changes.items():
        assert world.do(c.ChangeObject(asked, uid, record, 0, world.state.revision)).changed
    restored, findings = catch_up(backup, world)
    key = restored.keys["kmip-locked"]
    assert (key.kmip.restrictions, key.exportable) == (locked, False)
    assert (list(texts(findings.applied)), list(texts(findings.lost))) == (
        ["keys/kmip-locked"],
        ["keys/kmip-renamed"],
    )
    assert not any(b"secret name" in line for line in world.state.audit)


@pytest.mark.parametrize("is_revoked", [False, True])
def test_the_lost_rotation_of_an_object_is_undone(is_revoked):
    world = begin(11)
    world.do(creation("kmip-a", build_record([]), 0))
    backup = save(world)
    assert world.rotate(1, key_id="kmip-a").changed
    if is_revoked:
        world.do(c.DeactivateVersion(request(), "kmip-a", 1))
    restored, findings = catch_up(backup, world)
    assert restored.versions["kmip-a", 1].state.name == ("DEACTIVATED" if is_revoked else "ACTIVE")
    assert (bool(restored.keys["kmip-a"].deactivate_ms), findings.rotations) == (is_revoked, {})
