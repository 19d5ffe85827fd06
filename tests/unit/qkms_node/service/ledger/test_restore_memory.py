"""The estimate of a restore's memory follows the real size of the remembered requests."""

from ledgers.ledger_world import HOUR_MS, request, seeded
from qkms_node.ledger import commands as c
from qkms_node.ledger.store.snapshot import restore, snapshot
from qkms_node.service.ledger.restore_memory import estimate_restore_bytes

LABELS = {f"label-{number}": "v" * 63 for number in range(64)}


def test_large_outcomes_count_for_as_long_as_they_are_remembered():
    world = seeded()
    world.create()
    world.do(c.UpdateKey(request(), "payments", c.KeyChanges(labels=LABELS)))
    before = estimate_restore_bytes(world.state)
    for _ in range(200):
        assert world.do(c.UpdateKey(request(), "payments", c.KeyChanges(labels=LABELS))).key.labels == LABELS
    estimate = estimate_restore_bytes(world.state)
    assert estimate - before >= 3 * 200 * 64 * 63, "a restore holds each byte three times"
    assert estimate_restore_bytes(restore(snapshot(world.state))) == estimate
    world.do(c.AdvanceTime(), 25 * HOUR_MS)
    assert world.state.requests.size == 0
    assert estimate_restore_bytes(world.state) < before
