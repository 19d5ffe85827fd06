"""Only the replacement that has removed the recovery shares goes on without a new approval."""

from dataclasses import replace

from ledger_models.exposures import protected, setting
from ledgers.ledger_world import request
from qkms.v1 import cluster_pb2 as pb
from qkms_node.api.approvals.continuation import derive_removal_id, has_begun
from qkms_node.api.caller import Caller
from qkms_node.ledger.commands import RemoveRecovery, RequestRoot

ALICE = Caller("rpc", "alice", address="10.0.0.1")


def replacing(**key):
    return pb.SetRecoveryRequest(expected_set_id="s1", recovery={"set_id": "s2", "threshold": 3} | key)


def test_it_covers_one_key_of_one_caller_until_there_are_shares_again():
    world = protected()
    assert not has_begun(world.state, ALICE, replacing())
    world.do(RemoveRecovery(request(derive_removal_id(ALICE, replacing())), "s1"))
    assert has_begun(world.state, ALICE, replacing())
    assert not has_begun(world.state, ALICE, replacing(threshold=2))
    assert not has_begun(world.state, ALICE, replacing(public_key={"x25519": b"another"}))
    assert not has_begun(world.state, replace(ALICE, principal="bob"), replacing())
    assert not has_begun(world.state, replace(ALICE, address="10.0.0.2"), replacing())
    assert world.do(setting("s3")).changed
    assert not has_begun(world.state, ALICE, replacing())
    assert world.do(RemoveRecovery(request(), "s3")).changed
    assert not has_begun(world.state, ALICE, replacing())


def test_another_request_with_the_same_id_proves_nothing():
    world = protected()
    chosen = request(derive_removal_id(ALICE, replacing()), principal="remove_recovery")
    assert world.do(RequestRoot(chosen, 1)).changed
    assert world.do(RemoveRecovery(request(), "s1")).changed
    assert not has_begun(world.state, ALICE, replacing())
