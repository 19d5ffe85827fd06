"""Which keys the status names after an exposure, and to whom."""

from contextlib import nullcontext
from types import SimpleNamespace as Given

import pytest
from msgspec.structs import replace

from ledger_models.exposures import protected
from ledgers.ledger_world import request
from qkms_node.keys.grade import Grade
from qkms_node.ledger import commands as c
from qkms_node.ledger import state
from qkms_node.ledger.keys import discarding
from qkms_node.ledger.keys.records import TransitRecord
from qkms_node.service.root_epochs import exposure_report


async def report_on_exposed(*key_ids):
    """These keys are from the time of an exposed root; `weak` never had QKD, and `later` is safe."""
    world = protected()
    for key_id in key_ids:
        world.create(key_id)
    world.do(c.RemoveRecovery(request(), "s1"))
    world.do(c.StageRoot(2, 1, Grade.PQC, "node-1", b"commitment-2", (), world.state.roots[1].voters, {}))
    world.confirm(2, "node-1", "node-2")
    assert world.do(c.ActivateRoot(2)).changed
    assert world.create("weak").changed
    world.do(c.ExposeRoots(request()))
    world.root(3)
    assert world.create("later").changed
    guard = Given(allows=lambda principal, _, key_id: principal in ("admin", key_id))
    report = exposure_report.ExposureReport(guard, Given(view=lambda: nullcontext(world.state)))
    assert [each.kind.code for each in report.report("admin").hints] == ["keys-exposure-unknown"]
    await report.search()
    assert not report.report("admin").hints
    return world, report


async def test_a_caller_learns_only_the_names_of_keys_that_it_may_get():
    _, report = await report_on_exposed("alice", "bob")
    assert report.report("admin").key_ids == ["alice", "bob"]
    view = report.report("bob")
    assert (view.key_count, view.key_ids) == (2, ["bob"])
    assert "alice" not in "".join(view.warnings)


async def test_rotated_keys_make_room_for_the_next(monkeypatch):
    monkeypatch.setattr(exposure_report, "MAX_LISTED", 2)
    world, report = await report_on_exposed(*"abcde")
    rotated = []
    while (view := report.report("admin")).key_count:
        assert len(view.key_ids) <= 2
        rotated += [key_id for key_id in view.key_ids if world.rotate(1, key_id=key_id).changed]
    assert rotated == list("abcde")


@pytest.mark.parametrize("events", [1, state.EVENT_HISTORY])
async def test_a_recovered_key_is_named_again(monkeypatch, events):
    world, report = await report_on_exposed("deleted")
    monkeypatch.setattr(state, "EVENT_HISTORY", events)
    world.state.keys["deleted"] = replace(world.state.keys["deleted"], transit=TransitRecord())
    kept = world.do(c.DiscardKey(request(), "deleted", 60_000)).key
    assert report.report("admin").key_ids == []
    monkeypatch.setattr(discarding, "may_move", lambda *_: False)  # as after its rewrapping
    assert world.do(c.RecoverKey(request(), "deleted", kept.delete_ms)).changed
    assert world.create("another").changed
    await report.search()
    assert report.report("admin").key_ids == ["deleted"]
