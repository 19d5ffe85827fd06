"""A reserved root is opened and activated only by the next recovery key."""

import pytest
from msgspec.structs import replace

from ledger_models.exposures import setting
from ledgers.ledger_world import NODES, request, share
from ledgers.sites_world import found
from qkms.audit import fields_of
from qkms_node.keys.grade import Grade
from qkms_node.ledger import commands as c
from qkms_node.ledger.members.cluster_version import RELEASE_0_8
from qkms_node.ledger.roots import exposure
from qkms_node.ledger.roots.recovery import present_set


def replacing(epoch, *wrapped):
    return replace(setting("s2", "s1", epoch), envelopes={b"commitment-%d" % each: b"new" for each in wrapped})


def stage(world, confirming=NODES):
    shares = {node: share(node, qkd_key_id="fresh") for node in NODES[1:]}
    assert world.do(c.StageRoot(2, 1, Grade.QKD_PQC, "node-1", b"commitment-2", ("fresh",), NODES, shares)).changed
    for node in confirming:
        world.do(c.ConfirmRoot(2, node, b"commitment-2"))


@pytest.fixture
def world():
    world = found(*NODES, version=RELEASE_0_8)
    world.root(1)
    assert world.do(replace(setting("s1", epoch=1), envelopes={b"commitment-1": b"old"})).changed
    assert world.do(c.RequestRoot(request(), 1, reserve=True)).changed
    return world


def test_one_entry_switches_the_key_the_envelopes_and_the_root(world):
    stage(world)
    assert not world.do(c.WrapToRecovery(2, "s1", b"old")).changed
    assert world.do(c.ActivateRoot(2)).code == "NOT_RECOVERABLE"
    world.do(replacing(2, 1, 2))
    state = world.state
    assert (present_set(state), state.active_epoch, exposure.has_used_secret(state)) == ("s2", 2, False)
    assert [root.recovery_sealed for root in state.roots.values()] == [b"new", b"new"]
    assert [fields_of(line)["method"] for line in state.audit][-2:] == ["activate_root", "set_recovery"]


@pytest.mark.parametrize(
    ("confirming", "before", "wrapped", "code"),
    [
        (NODES[:1], [], (1, 2), "EPOCH_CONFLICT"),
        (NODES, [c.AbortRoot(2, "late")], (1, 2), "EPOCH_CONFLICT"),
        (NODES, [c.ExposeRoots(request())], (1, 2), "EPOCH_CONFLICT"),
        (NODES, [], (1,), "EPOCH_CONFLICT"),
        (NODES, [], (2,), "ROOT_NOT_READY"),
    ],
)
def test_a_refused_key_leaves_the_old_shares_working(world, confirming, before, wrapped, code):
    stage(world, confirming)
    for command in before:
        world.do(command)
    assert world.do(replacing(2, *wrapped)).code == code
    assert (present_set(world.state), world.state.active_root().recovery_sealed) == ("s1", b"old")


def test_a_key_that_does_not_wait_cancels_its_reservation(world):
    world.do(replacing(1, 1))
    assert not exposure.is_next_reserved(world.state)


def test_a_key_that_does_not_wait_never_gets_the_staged_root(world):
    stage(world)
    world.do(replacing(1, 1))
    assert exposure.has_used_secret(world.state)
    assert not world.do(c.WrapToRecovery(2, "s2", b"new")).changed


def test_an_urgent_root_is_not_reserved(world):
    world.state.root_needed = True
    stage(world)
    assert world.do(c.WrapToRecovery(2, "s1", b"old")).changed
