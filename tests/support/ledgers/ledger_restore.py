"""Restores one in-memory ledger into another."""

from ledgers.ledger_world import request
from qkms_node.ledger import commands as c
from qkms_node.ledger.store.snapshot import snapshot


def restore(source, target, now_ms):
    target.do(c.RestorePart("r", 0, tuple(snapshot(source.state)), {1: b"own"}))
    assert target.do(c.FinishRestore(request(), "r", 1, "node-1", ("node-1",), True, now_ms)).changed
