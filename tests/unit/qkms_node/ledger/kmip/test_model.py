"""The names and the index of KMIP objects agree with a model, whatever proposers knew when they proposed."""

from msgspec.structs import replace

from ledger_models.kmip_objects import ObjectsInAnyOrder, build_record, creation
from ledgers.ledger_machine import FEW_AND_MANY, run
from ledgers.ledger_world import new, request, seeded
from qkms_node.ledger import commands as c
from qkms_node.ledger.kmip.objects import list_holders
from qkms_node.ledger.members.cluster_version import INTEGRATIONS, required_version


@FEW_AND_MANY
def test_objects_in_any_order(examples):
    run(ObjectsInAnyOrder, examples)


def test_records_need_cluster_version_9():
    created = creation("kmip-a", build_record([]), 0)
    assert required_version(created) == INTEGRATIONS
    assert required_version(c.ChangeObject(request(), "kmip-a", created.kmip, 1, 0)) == INTEGRATIONS


def test_successor_has_the_owner_of_its_predecessor():
    world = seeded()
    world.do(c.RaiseVersion(INTEGRATIONS))
    world.do(creation("kmip-a", build_record("a"), 0))
    record = build_record("a", replaces="kmip-a")
    assert world.do(creation("kmip-b", record, world.state.revision, "operator")).key.creator == "alice"
    assert world.state.keys["kmip-a"].kmip.replaced_by == "kmip-b"


def test_label_of_another_owner_takes_no_name_away():
    world = seeded()
    labels = {"kmip": "object", "kmip-name-0": "master"}
    old = c.CreateKey(request(), "kmip-old", "AES_256_GCM", 0, 30_000, labels, new(1))
    world.do(old)
    world.do(c.RaiseVersion(INTEGRATIONS))
    claimed = labels | {"kmip-replaces": "kmip-old"}
    world.do(replace(old, request=request(principal="eve"), key_id="kmip-new", labels=claimed))
    assert {key.key_id for key in list_holders(world.state, "master")} == {"kmip-old", "kmip-new"}
