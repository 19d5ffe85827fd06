"""Moves the time of an in-memory node forward, as if the node had run meanwhile.

A single jump would not do: the ledger takes it for an outage, which does not count towards a grace period. So the
clock stops wherever something is due, and waits there for the rotations.
"""

from qkms_node.assembly.foundation import Foundation
from qkms_node.consensus.memory_replica import LocalReplica
from qkms_node.ledger.clock.rules import TICK_MS
from qkms_node.ledger.commands import AdvanceTime
from qkms_node.ledger.state import State
from qkms_node.service.keys.rotation_steps import is_in_use

ROTATION_S = 30.0
"""The time after which a rotation counts as blocked, as by a quota."""


async def advance(base: Foundation, replica: LocalReplica, by_ms: int) -> None:
    """Returns when the time has passed, and all that was due in it is done. Raises QkmsError without a quorum."""
    blocked: set[str] = set()

    def list_due(state: State) -> set[str]:
        keys = (state.keys[key_id] for key_id in state.rotation_due if key_id not in blocked)
        return {key.key_id for key in keys if is_in_use(state, key)}

    await base.proposer.execute(AdvanceTime())
    while by_ms:
        with base.store.view() as state:
            due_ms = state.next_due_ms()
        step_ms = by_ms if due_ms is None else min(by_ms, max(due_ms - replica.now_ms(), TICK_MS))
        replica.ahead_ms += step_ms
        by_ms -= step_ms
        await base.proposer.execute(AdvanceTime())
        if not await base.store.wait_for(lambda state: not list_due(state), ROTATION_S):
            with base.store.view() as state:
                blocked |= list_due(state)
