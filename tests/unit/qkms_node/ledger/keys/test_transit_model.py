"""Vault's commands on keys and mounts in any order, against a model of the names and of what can be recovered."""

from msgspec.structs import replace

from ledger_models.transit import GRACE_MS, TransitInAnyOrder, creation, upgraded
from ledgers.ledger_machine import FEW_AND_MANY, run
from ledgers.ledger_world import new, request, seeded
from qkms_node.ledger import commands as c
from qkms_node.ledger.members.cluster_version import INTEGRATIONS, required_version
from qkms_node.ledger.mounts import rules as mount_rules


@FEW_AND_MANY
def test_transit_commands_in_any_order(examples):
    run(TransitInAnyOrder, examples)


def test_material_for_a_deleted_key_does_not_join_its_successor():
    world = upgraded()
    world.do(creation("a", "ED25519"))
    late = c.RotateKey(request(), "a", 1, replace(new(2), algorithm="ED25519"))
    world.do(c.DiscardKey(request(), "a", GRACE_MS))
    world.do(creation("a"))
    assert world.do(late).code == "PROPOSAL_STALE"
    assert required_version(late) == INTEGRATIONS


def test_a_key_is_not_recovered_while_a_rewrap_could_match_its_versions():
    world = seeded()
    world.do(creation("a"))
    kept = world.do(c.DiscardKey(request(), "a", GRACE_MS)).key
    world.root(2)
    recovery = c.RecoverKey(request(), "a", kept.delete_ms)
    assert world.do(recovery).code == "ROOT_NOT_READY"
    world.do(c.RewrapVersions(2, (c.Rewrapped(kept.key_id, 1, 1, b"rewrapped"),)))
    assert world.do(recovery).changed


def test_one_principal_cannot_use_up_the_mounts(monkeypatch):
    monkeypatch.setattr(mount_rules, "MAX_MOUNTS", 3)
    monkeypatch.setattr(mount_rules, "MAX_PER_CREATOR", 2)
    world = upgraded()
    codes = [world.do(c.EnableMount(request("", who), f"m{n}", {})).code for n, who in enumerate("aaabb")]
    assert codes == ["", "", "LEDGER_FULL", "", "LEDGER_FULL"]
    assert world.do(c.TuneMount(request(), "m0", {"description": "x" * 3000})).code == "INVALID_FIELD"
