"""After a long outage, each command runs a bounded part of what is due, the oldest first, and nothing is lost."""

import pytest

from ledgers.ledger_world import request, seeded
from qkms_node.ledger import commands as c
from qkms_node.ledger.apply import DUE_AT_ONCE, FORGOTTEN_AT_ONCE
from qkms_node.ledger.keys.records import VersionState
from qkms_node.ledger.members.cluster_version import SUPPORTED
from qkms_node.ledger.state import REQUEST_MEMORY_MS

KEYS = 2 * DUE_AT_ONCE + 1
GRACE_MS = 120_000
"""Short, because a step of over ten minutes does not count towards a grace period."""


@pytest.mark.parametrize("version", [1, SUPPORTED])
def test_overdue_destructions_follow_in_parts(version: int) -> None:
    world = seeded()
    world.do(c.RaiseVersion(version))
    for number in range(KEYS):
        world.create(f"k{number}")
        world.rotate(1, key_id=f"k{number}")
        assert world.do(c.DestroyVersion(request(), f"k{number}", 1, GRACE_MS)).changed

    left = []
    for later_ms in (2 * GRACE_MS, 0, 0, 0):
        world.do(c.AdvanceTime(), later_ms)
        states = [world.state.versions[f"k{number}", 1].state for number in range(KEYS)]
        left.append(states.count(VersionState.DESTROY_SCHEDULED))
        assert states == sorted(states, reverse=True), "the oldest come first"
    assert left == ([0, 0, 0, 0] if version == 1 else [KEYS - DUE_AT_ONCE, 1, 0, 0])


def test_old_requests_are_forgotten_in_parts() -> None:
    world = seeded()
    world.do(c.RaiseVersion(SUPPORTED))
    world.create()
    before = len(world.state.requests)
    for number in range(FORGOTTEN_AT_ONCE):
        world.do(c.DisableVersion(request(f"r{number}"), "payments", 1), 0)
    world.do(c.AdvanceTime(), REQUEST_MEMORY_MS + 1)
    assert len(world.state.requests) == before
    world.do(c.AdvanceTime())
    assert len(world.state.requests) == 0
