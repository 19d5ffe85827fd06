"""Settings that older nodes cannot read: they are left out of records and commands while unset."""

import msgspec
import pytest
from msgspec.structs import replace

from ledgers.ledger_world import LedgerWorld, new, request, seeded
from qkms_node.ledger import commands as c
from qkms_node.ledger.store.snapshot import digest, restore, snapshot

CREATE = c.CreateKey(request("context"), "payments", "AES_256_GCM", 0, 30_000, {}, new(1))


SETTINGS = [("required_context", ("tenant",), ()), ("allow_leases", True, False)]


def update(world: LedgerWorld, *names: str) -> c.Outcome:
    return world.do(c.UpdateKey(request(), "payments", c.KeyChanges(required_context=names)))


def test_required_names_are_set_replaced_and_removed() -> None:
    world = seeded()
    made = world.do(replace(CREATE, required_context=("tenant",)))
    assert made.key is not None
    assert made.key.required_context == ("tenant",)
    assert update(world, "table", "tenant").changed
    assert not update(world, "table", "tenant").changed
    state = restore(snapshot(world.state))
    assert state.keys["payments"].required_context == ("table", "tenant")
    assert digest(state) == digest(world.state)
    update(world)
    assert not world.state.keys["payments"].required_context


@pytest.mark.parametrize(("setting", "value", "empty"), SETTINGS)
def test_a_key_without_the_setting_is_readable_by_older_nodes(setting: str, value: object, empty: object) -> None:
    without, world = seeded(), seeded()
    without.do(CREATE)
    world.do(replace(CREATE, **{setting: empty}))
    assert digest(world.state) == digest(without.state)
    assert world.do(c.UpdateKey(request(), "payments", c.KeyChanges(**{setting: value}))).changed
    assert getattr(world.state.keys["payments"], setting) == value
    assert world.do(c.UpdateKey(request(), "payments", c.KeyChanges(**{setting: empty}))).changed
    for encoded in (c.encode_command(CREATE), msgspec.msgpack.encode(world.state.keys["payments"])):
        assert setting not in msgspec.msgpack.decode(encoded)
    other = c.encode_command(c.UpdateKey(request(), "payments", c.KeyChanges(labels={})))
    assert setting.encode() not in other


@pytest.mark.parametrize(("setting", "value", "empty"), SETTINGS)
@pytest.mark.parametrize("algorithm", ["ED25519", "RSA_3072_OAEP_SHA256"])
def test_only_algorithms_with_contexts_have_the_setting(
    algorithm: str, setting: str, value: object, empty: object
) -> None:
    world = seeded()
    refused = world.do(replace(CREATE, algorithm=algorithm, **{setting: value}))
    assert (refused.code, "payments" in world.state.keys) == ("ALGORITHM_UNSUITABLE", False)
    world.do(replace(CREATE, request=request(), algorithm=algorithm))
    changes = (c.KeyChanges(**{setting: given}) for given in (value, empty))
    outcomes = [world.do(c.UpdateKey(request(), "payments", each)) for each in changes]
    assert [(each.code, each.changed) for each in outcomes] == [("ALGORITHM_UNSUITABLE", False), ("", False)]
