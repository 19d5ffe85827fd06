"""A survivor's doubtful versions keep their material, and stop protecting data."""

from ledgers.ledger_world import request, seeded
from qkms_node.ledger import commands as c
from qkms_node.ledger.history.records import HistoryCause
from qkms_node.ledger.keys.records import VersionState


def test_a_primary_version_is_replaced_and_a_staged_one_is_suspended():
    world = seeded()
    for key_id in ("rotated", "staged", "other"):
        world.create(key_id)
    world.rotate(1, key_id="rotated")
    world.stage_version("staged")
    doubtful = (("rotated", 2), ("staged", 2), ("refused", 1), ("other", 2))
    world.do(c.StartHistory(request(), "node-1", HistoryCause.CONTINUED_ALONE, world.time_ms, doubtful))
    world.do(c.AdvanceTime())
    state = world.state
    assert list(state.rotation_due) == ["rotated"]
    assert (state.keys["staged"].staged, state.versions["staged", 2].state) == (0, VersionState.SUSPENDED)
    assert world.do(c.EnableVersion(request(), "staged", 2)).version.state is VersionState.DEACTIVATED
    assert world.rotate(2, key_id="rotated").changed
    assert not state.rotation_due
