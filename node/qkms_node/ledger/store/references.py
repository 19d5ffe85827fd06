"""Checks the references between the records of a state. Pure.

The rules rely on them: a version without its key would crash every node that applies the next
entry about it. So a backup is checked before it takes effect.
"""

from collections.abc import Iterator

from qkms_node.ledger.keys.numbers import list_run_starts
from qkms_node.ledger.state import State


def missing_record(state: State) -> str:
    """Describes the first missing record that another one refers to; empty if none is missing."""
    return next(_missing(state), "")


def _missing(state: State) -> Iterator[str]:
    starts = list_run_starts(state)
    for key in state.keys.values():
        for number in sorted({key.version_count, key.primary, key.staged} - {0}):
            if (key.key_id, number) not in state.versions:
                yield f"version {number} of keys/{key.key_id}"
    for (key_id, number), version in state.versions.items():
        if key_id not in state.keys:
            yield f"keys/{key_id}, of which there is version {number}"
        elif (
            number not in starts
            and (key_id, number - 1) not in state.versions
            and number not in (state.keys[key_id].run_starts or ())
        ):
            yield f"version {number - 1} of keys/{key_id}"
        if version.wrapped and version.epoch not in state.roots:
            yield f"root epoch {version.epoch}, which version {number} of keys/{key_id} is under"
    for epoch in sorted(state.compromises.counts["epoch"].keys() - set(state.roots)):
        yield f"root epoch {epoch}, which the mark of a compromise is under"
    for table in (state.unconfirmed, state.awaiting_qkd):
        for place in table:
            key_id = place[0] if isinstance(place, tuple) else place
            if key_id not in state.keys or (isinstance(place, tuple) and place not in state.versions):
                yield f"keys/{key_id}, which is waited for"
    for key_id in state.rotation_due:
        if key_id not in state.keys:
            yield f"keys/{key_id}, whose rotation is due"
    for key_id, wrapping in state.wrappings.items():
        if key_id not in state.keys or wrapping.epoch not in state.roots:
            yield f"keys/{key_id}, or root epoch {wrapping.epoch}, which an import is for"
    for session in state.sessions.values():
        if session.epoch not in state.roots:
            yield f"root epoch {session.epoch}, which sessions/{session.session_id} is under"
    for recovery in state.recovery.values():
        if recovery.secret and recovery.secret.epoch not in state.roots:
            yield f"root epoch {recovery.secret.epoch}, which the recovery secret is under"
    for role in state.roles.values():
        for policy_id in role.policies:
            if policy_id not in state.policies:
                yield f"policies/{policy_id}, which roles/{role.role_id} has"
    for epoch in (state.active_epoch, state.staged_epoch):
        if epoch and epoch not in state.roots:
            yield f"root epoch {epoch}, which is in use"
