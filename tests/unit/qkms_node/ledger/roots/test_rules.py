"""Root epochs in the ledger: stage, confirm, activate, abort, replace envelopes; each step is idempotent."""

import pytest

from ledgers.ledger_world import NODES, LedgerWorld, request, seeded, share
from qkms_node.keys.grade import Grade
from qkms_node.ledger import commands as c
from qkms_node.ledger.records import EventType
from qkms_node.ledger.roots.records import EpochState
from qkms_node.ledger.store.snapshot import digest, restore, snapshot


def test_an_epoch_is_activated_by_a_quorum_of_confirmations() -> None:
    world = LedgerWorld()
    world.stage(1)
    assert world.do(c.ActivateRoot(1)).code == "NOT_CONFIRMED"
    world.confirm(1, "node-1")
    assert world.do(c.ActivateRoot(1)).code == "NOT_CONFIRMED"
    world.confirm(1, "node-2")
    assert world.do(c.ActivateRoot(1)).changed
    assert world.state.active_epoch == 1
    assert world.state.events[-1].type is EventType.ROOT_ACTIVATED


@pytest.mark.parametrize("again", ["stage", "confirm", "activate"])
def test_repeating_any_step_changes_nothing(again: str) -> None:
    world = LedgerWorld()
    world.stage(1, ids=("q1",))
    world.confirm(1, *NODES)
    world.do(c.ActivateRoot(1))
    before = digest(world.state)
    outcome = {
        "stage": lambda: world.stage(1, base=0, ids=("q1",)),
        "confirm": lambda: world.confirm(1, "node-2")[0],
        "activate": lambda: world.do(c.ActivateRoot(1)),
    }[again]()
    assert not outcome.changed
    assert outcome.code == ""
    assert outcome.note
    assert digest(world.state) == before


def test_a_late_confirmation_of_an_active_epoch_counts() -> None:
    world = seeded()
    assert world.confirm(1, "node-3")[0].changed
    assert world.state.roots[1].confirmed == NODES


def test_a_redelivered_qkd_key_cannot_seed_a_second_epoch() -> None:
    world = LedgerWorld()
    world.stage(1, ids=("q1",))
    world.do(c.AbortRoot(1, "test"))
    outcome = world.stage(2, ids=("q1",))
    assert (outcome.code, outcome.metadata["key_id"]) == ("KEY_REPLAYED", "q1")
    assert world.state.staged_epoch == 0
    assert world.stage(2, ids=("q2",)).changed


def test_the_number_of_an_aborted_epoch_is_not_reused() -> None:
    world = LedgerWorld()
    world.stage(1)
    world.do(c.AbortRoot(1, "no quorum"))
    assert world.do(c.AbortRoot(1, "again")).note == "already aborted"
    assert world.do(c.ActivateRoot(1)).code == "EPOCH_ABORTED"
    assert world.confirm(1, "node-2")[0].code == "EPOCH_ABORTED"
    other = c.StageRoot(1, 0, Grade.PQC, "node-2", b"other", (), NODES, {})
    assert world.do(other).code == "EPOCH_CONFLICT"
    assert world.stage(2).changed


def test_only_one_epoch_can_be_staged_at_a_time() -> None:
    world = seeded()
    world.stage(2)
    assert world.stage(3).code == "ROTATION_PENDING"
    world.do(c.AbortRoot(2, "test"))
    assert world.stage(3, base=0).code == "EPOCH_CONFLICT"


def test_activation_retires_the_previous_epoch_and_settles_the_request() -> None:
    world = seeded()
    assert world.do(c.RequestRoot(request(), 1)).changed
    assert world.do(c.RequestRoot(request(), 1)).note == "already requested"
    assert world.do(c.RequestRoot(request(), 7)).code == "EPOCH_CONFLICT"
    world.root(2)
    assert world.state.roots[1].state is EpochState.RETIRED
    assert not world.state.root_requested
    assert world.do(c.AbortRoot(2, "late")).code == "ILLEGAL_TRANSITION"


def test_confirmations_require_the_right_commitment_and_a_known_node() -> None:
    world = LedgerWorld()
    world.stage(1)
    assert world.do(c.ConfirmRoot(1, "node-2", b"other")).code == "COMMITMENT_MISMATCH"
    assert world.do(c.ConfirmRoot(1, "node-9", b"commitment-1")).code == "NOT_A_VOTER"
    assert world.do(c.ConfirmRoot(5, "node-2", b"commitment-5")).code == "EPOCH_NOT_FOUND"
    assert world.state.roots[1].confirmed == ()


def test_a_rejected_envelope_blocks_activation_until_confirmed() -> None:
    world = LedgerWorld()
    world.stage(1)
    world.confirm(1, "node-1", "node-2")
    assert world.do(c.RejectEnvelope(1, "node-3", b"sealed", "wrong key from KME kme-3")).changed
    assert world.do(c.RejectEnvelope(1, "node-3", b"sealed", "again")).note == "already settled"
    assert world.do(c.ActivateRoot(1)).code == "NOT_CONFIRMED"
    world.confirm(1, "node-3")
    assert world.do(c.ActivateRoot(1)).changed


def test_an_envelope_is_replaced_only_if_needed() -> None:
    world = seeded()
    fresh = share("node-3", b"fresh", "q9")
    assert world.do(c.ReplaceEnvelope(1, fresh)).note == "no share is wanted"
    world.do(c.RejectEnvelope(1, "node-3", b"sealed", "lost"))
    assert world.do(c.ReplaceEnvelope(1, fresh)).changed
    assert world.state.roots[1].shares["node-3"] == fresh
    assert world.do(c.RejectEnvelope(1, "node-3", b"sealed", "a late complaint of the old one")).note
    world.do(c.RejectEnvelope(1, "node-3", b"fresh", "lost again"))
    assert world.do(c.ReplaceEnvelope(1, fresh)).code == "KEY_REPLAYED"


def test_an_envelope_without_a_qkd_key_can_be_replaced() -> None:
    world = LedgerWorld()
    world.root(1, grade=Grade.PQC)
    world.do(c.RejectEnvelope(1, "node-3", b"sealed", "lost"))
    assert world.do(c.ReplaceEnvelope(1, share("node-3", b"fresh"))).changed
    assert not world.state.qkd_key_epochs


def test_a_node_that_lost_its_root_is_no_longer_counted_as_confirmed() -> None:
    world = seeded()
    world.do(c.RejectEnvelope(1, "node-2", b"sealed", "lost its store"))
    assert "node-2" not in world.state.roots[1].confirmed


def test_registration_is_idempotent() -> None:
    world = LedgerWorld()
    assert world.do(c.RegisterNode("node-1", b"m", b"x")).changed
    assert world.do(c.RegisterNode("node-1", b"m", b"x")).note == "already registered"
    assert world.do(c.RegisterNode("node-1", b"m2", b"x")).changed


def test_an_envelope_below_the_grade_of_its_epoch_is_refused() -> None:
    world = LedgerWorld()
    bare = c.StageRoot(1, 0, Grade.QKD_PQC, "node-1", b"commitment-1", ("q1",), NODES, {"node-2": share("node-2")})
    assert world.do(bare).code == "SHARE_BELOW_GRADE"
    foreign = {"node-2": share("node-2", qkd_key_id="q9")}
    staged = c.StageRoot(1, 0, Grade.QKD_PQC, "node-1", b"commitment-1", ("q1",), NODES, foreign)
    assert world.do(staged).code == "SHARE_BELOW_GRADE"
    world.root(1)
    world.do(c.RejectEnvelope(1, "node-3", b"sealed", "lost"))
    assert world.do(c.ReplaceEnvelope(1, share("node-3", b"fresh"))).code == "SHARE_BELOW_GRADE"


def refused(world: LedgerWorld) -> list[str]:
    return [event.name for event in world.state.events if event.type is EventType.ROOT_REFUSED]


def test_a_refusal_settles_the_request_and_is_announced_and_audited() -> None:
    world = seeded()
    world.do(c.RequestRoot(request("asked"), 1))
    assert world.do(c.RefuseRoot(1, "kme-2 has no key")).changed
    assert not world.state.root_requested
    assert world.state.root_refusals[1].reason == "kme-2 has no key"
    before = digest(world.state)
    assert world.do(c.RefuseRoot(1, "kme-2 has no key yet")).note == "already refused"
    assert world.do(c.RequestRoot(request("asked"), 1)).replayed
    assert digest(world.state) == before
    assert refused(world) == ["rootEpochs/1"]
    assert sum(b"refuse_root" in line and b"rootEpochs/1" in line for line in world.state.audit) == 1
    assert restore(list(snapshot(world.state))).root_refusals == world.state.root_refusals


def test_a_new_request_clears_an_earlier_refusal() -> None:
    world = seeded()
    world.do(c.RequestRoot(request(), 1))
    world.do(c.RefuseRoot(1, "no keys"))
    assert world.do(c.RequestRoot(request(), 1)).changed
    assert not world.state.root_refusals
    assert world.do(c.RefuseRoot(1, "no keys")).changed
    assert refused(world) == ["rootEpochs/1"] * 2


def test_a_new_epoch_clears_a_refusal_and_late_refusals_are_ignored() -> None:
    world = seeded()
    world.do(c.RefuseRoot(1, "no keys"))
    assert world.do(c.RefuseRoot(7, "of another epoch")).note
    world.stage(2)
    assert not world.state.root_refusals
    assert world.do(c.RefuseRoot(1, "late")).note
    world.confirm(2, *NODES)
    world.do(c.ActivateRoot(2))
    assert world.do(c.RefuseRoot(1, "later")).note
    assert refused(world) == ["rootEpochs/1"]


def test_an_epoch_needed_by_the_cluster_stays_pending_after_a_refusal() -> None:
    world = seeded()
    world.state.root_needed = True
    world.do(c.RequestRoot(request(), 1))
    assert world.do(c.RefuseRoot(1, "no keys")).changed
    assert (world.state.root_requested, world.state.root_needed) == (False, True)
    world.root(2)
    assert not world.state.root_needed
