"""Deactivating a primary version is permanent, and stops automatic rotation."""

import pytest

from ledgers.ledger_world import HOUR_MS, LedgerWorld, new, request, seeded
from qkms_node.keys.grade import Grade
from qkms_node.ledger import commands as c
from qkms_node.ledger.keys.records import VersionState
from qkms_node.ledger.keys.usage import Use, version_for
from qkms_node.ledger.members.cluster_version import required_version
from qkms_node.ledger.records import EventType
from qkms_node.ledger.state import Refusal
from qkms_node.ledger.store.snapshot import restore, snapshot


def deactivate(world: LedgerWorld) -> c.Outcome:
    return world.do(c.DeactivateVersion(request(), "payments", 1))


def test_deactivated_version_only_decrypts() -> None:
    world = seeded()
    world.create()
    assert deactivate(world).changed
    event = world.state.events[-1]
    assert (event.type, event.state) == (EventType.VERSION_STATE_CHANGED, VersionState.DEACTIVATED)
    assert not deactivate(world).changed
    version_for(world.state, "payments", 1, Use.PROCESS)
    for number in (None, 1):
        with pytest.raises(Refusal, match="only decrypts and verifies"):
            version_for(world.state, "payments", number, Use.PROTECT)


@pytest.mark.parametrize("position", range(4))
def test_no_sequence_of_steps_reactivates(position: int) -> None:
    world = seeded()
    world.create()
    steps: list[c.AnyCommand] = [
        c.DisableVersion(request(), "payments", 1),
        c.DestroyVersion(request(), "payments", 1, HOUR_MS),
        c.RestoreVersion(request(), "payments", 1),
        c.EnableVersion(request(), "payments", 1),
    ]
    steps.insert(position, c.DeactivateVersion(request(), "payments", 1))
    for step in steps:
        assert world.do(step).changed
        world.state = restore(snapshot(world.state))
    assert world.state.versions["payments", 1].state is VersionState.DEACTIVATED


def test_automatic_rotation_stops_until_a_manual_one() -> None:
    world = LedgerWorld()
    world.root(1, Grade.PQC)
    world.create()
    world.do(c.UpdateKey(request(), "payments", c.KeyChanges(rotation_period_ms=10, prefer_qkd=True)))
    world.do(c.AdvanceTime(), 10)
    in_flight = c.RotateKey(request(), "payments", 1, new(2), world.state.rotation_due["payments"])
    assert world.state.awaiting_qkd

    deactivate(world)
    assert world.do(in_flight).code == "PROPOSAL_STALE"
    world.do(c.UpdateKey(request(), "payments", c.KeyChanges(rotation_period_ms=20)))
    world.do(c.AdvanceTime(), HOUR_MS)
    assert not world.state.rotation_due
    assert not world.state.awaiting_qkd

    assert world.rotate(1).changed
    assert world.state.keys["payments"].next_rotation_ms == world.time_ms + 20
    assert world.state.versions["payments", 1].state is VersionState.DEACTIVATED


def test_older_nodes_see_nothing_of_it() -> None:
    world = seeded()
    assert b"deactivate_ms" not in c.encode_outcome(world.create())
    assert required_version(c.DeactivateVersion(request(), "payments", 1)) == 6
