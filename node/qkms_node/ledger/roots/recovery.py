"""Rules for commands on the recovery key and the roots wrapped to it.

There is one recovery key at a time. Setting a new one deletes the roots wrapped to
the old one in the same log entry, so shares of a replaced set open nothing in the
current ledger. They still open backups and old copies of the journal.
"""

from msgspec.structs import replace

from qkms_node.ledger.commands import Outcome, SetRecovery, WrapToRecovery
from qkms_node.ledger.registry import applies
from qkms_node.ledger.roots.records import EpochState, RecoveryRecord
from qkms_node.ledger.state import Refusal, State

# States of epochs whose root may still be needed.
NEEDED = frozenset({EpochState.STAGED, EpochState.ACTIVE, EpochState.RETIRED})


def present_set(state: State) -> str:
    """The set id of the current recovery key, or an empty string if there is none."""
    return next(iter(state.recovery), "")


@applies(SetRecovery)
def set_recovery(state: State, command: SetRecovery) -> Outcome:
    """Sets the recovery key; the leader then wraps the root of every epoch to it."""
    present = present_set(state)
    if present == command.set_id:
        return Outcome(state.revision, note="already set")
    if present != command.expected_set:
        raise Refusal(
            "RECOVERY_CONFLICT",
            f"the present recovery set is {present or 'none'}, not {command.expected_set or 'none'}; "
            "check it and decide again",
            expected=command.expected_set,
            actual=present,
        )
    record = RecoveryRecord(
        set_id=command.set_id,
        threshold=command.threshold,
        share_count=command.share_count,
        mlkem_public=command.mlkem_public,
        x25519_public=command.x25519_public,
        create_ms=state.time_ms,
    )
    state.recovery.become({record.set_id: record})
    for epoch, root in state.roots.items():
        state.roots[epoch] = replace(root, recovery_set="", recovery_sealed=b"")
    return Outcome(state.revision + 1, changed=True)


@applies(WrapToRecovery)
def seal_to_recovery(state: State, command: WrapToRecovery) -> Outcome:
    """Stores a root wrapped to the current recovery key, unless there is one already."""
    root = state.roots.get(command.epoch)
    if root is None or root.state not in NEEDED or command.set_id != present_set(state):
        return Outcome(state.revision, note="not wanted any more", root=root)
    if root.recovery_set == command.set_id:
        return Outcome(state.revision, note="already sealed", root=root)
    sealed = replace(root, recovery_set=command.set_id, recovery_sealed=command.sealed)
    state.roots[root.epoch] = sealed
    return Outcome(state.revision + 1, changed=True, root=sealed)
