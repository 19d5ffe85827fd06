"""Moves the versions of a key in an in-memory ledger to the active root epoch."""

from ledgers.ledger_world import LedgerWorld
from qkms_node.ledger import commands as c
from qkms_node.ledger.keys.records import VersionRecord

KEY = "payments"


def rewrap(world: LedgerWorld, number: int = 1) -> bool:
    """Tries to move a version to the active epoch; returns True if it was moved."""
    under = world.state.versions[KEY, number].epoch
    moved = c.RewrapVersions(world.state.active_epoch, (c.Rewrapped(KEY, number, under, b"again"),))
    return world.do(moved).changed


def version(world: LedgerWorld, number: int = 1) -> VersionRecord:
    return world.state.versions[KEY, number]
