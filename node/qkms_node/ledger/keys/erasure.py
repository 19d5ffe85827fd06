"""Erases a whole key after a grace period, and reserves its name.

Until then the key is disabled, and has a `purge_ms`. Its versions keep their records, and callers merely see them
as scheduled (`as_scheduled`). So cancelling the erasure brings back exactly what there was, including a staged
version and the earlier schedule of an old one.

`discarding` deletes keys as Vault does, which frees the name.
"""

from msgspec import UNSET
from msgspec.structs import replace

from qkms_node.ledger import commands as c
from qkms_node.ledger.access.ownership import check_creator
from qkms_node.ledger.keys.conditions import require_kept, require_unprotected
from qkms_node.ledger.keys.discarding import purge
from qkms_node.ledger.keys.numbers import iterate_numbers
from qkms_node.ledger.keys.records import KeyRecord, VersionRecord, VersionState
from qkms_node.ledger.keys.rules import drop_pending, touch
from qkms_node.ledger.records import EventType
from qkms_node.ledger.registry import applies
from qkms_node.ledger.schedule import cancel
from qkms_node.ledger.state import Refusal, State

FINISH = "finish_erasure"
"""The scheduled action that erases a key."""
WHOLE_KEY = 0
"""The version number under which `State.graces` has the grace period of a key."""

_HARMLESS = (
    *(c.EraseKey, c.RestoreKey),
    *(c.DisableKey, c.DisableVersion, c.DeactivateVersion, c.CompromiseVersion, c.AbortVersion),
    *(c.CreateKey, c.RecoverKey, c.PurgeKey),  # These concern another key of the same name.
)


def check_pending_erasure(state: State, command: c.AnyCommand) -> None:
    """Refuses to change a key that awaits its erasure, unless the change only withdraws more."""
    if isinstance(command, c.Mutation) and not isinstance(command, _HARMLESS):
        key = state.keys.get(getattr(command, "key_id", ""))
        if key is not None:
            require_kept(key)


@applies(c.EraseKey)
def erase_key(state: State, command: c.EraseKey) -> c.Outcome:
    """Schedules a key's erasure. Repeating it keeps the first schedule, and succeeds after the erasure too."""
    if (tombstone := state.tombstones.get(command.key_id)) is not None:
        check_creator(command.request, command.key_id, tombstone.creator or "")
        return c.Outcome(state.revision, note="already erased", key=tombstone)
    key = state.key(command.key_id)
    if not key.purge_ms:
        require_unprotected(key)
        return schedule(state, key, command.grace_ms)
    if command.is_grace_chosen and command.grace_ms != state.graces[key.key_id, WHOLE_KEY]:
        raise Refusal(
            "ILLEGAL_TRANSITION",
            f"keys/{key.key_id} is already to be erased after another grace period; to change that, run "
            f"`qkms keys restore {key.key_id}` first",
            state=VersionState.DESTROY_SCHEDULED.name,
        )
    return c.Outcome(state.revision, note="already scheduled", key=key)


def schedule(state: State, key: KeyRecord, grace_ms: int) -> c.Outcome:
    """Disables a key, and starts its grace period. Never refuses."""
    state.schedule(state.time_ms + grace_ms, FINISH, key.key_id)
    state.graces[key.key_id, WHOLE_KEY] = grace_ms
    return touch(state, replace(key, disabled=True, purge_ms=state.time_ms + grace_ms))


@applies(c.RestoreKey)
def restore_key(state: State, command: c.RestoreKey) -> c.Outcome:
    """Cancels a key's erasure. The key stays disabled."""
    key = state.key(command.key_id)
    if not key.purge_ms:
        raise Refusal(
            "ILLEGAL_TRANSITION",
            f"keys/{key.key_id} is not to be erased; to cancel the destruction of a version, name that version",
        )
    _unschedule(state, key)
    return touch(state, replace(key, purge_ms=UNSET))


def finish_due(state: State, key_id: str, due_ms: int) -> bool:
    """Erases a key whose grace period has ended; returns True if there was one."""
    key = state.keys.get(key_id)
    if key is None or key.purge_ms != due_ms:
        return False
    finish(state, key)
    return True


def finish(state: State, key: KeyRecord) -> None:
    """Replaces a key and its versions by a tombstone."""
    _unschedule(state, key)
    drop_pending(state, key)
    for number in iterate_numbers(state, key.key_id):
        state.unconfirmed.pop((key.key_id, number), None)
    purge(state, key)
    ended = replace(key, staged=0, staged_automatically=UNSET, next_rotation_ms=0, step_ms=UNSET)
    state.tombstones[key.key_id] = replace(ended, delete_ms=state.time_ms, revision=state.revision + 1)
    state.emit(EventType.KEY_DELETED, f"keys/{key.key_id}")


def as_scheduled(key: KeyRecord, version: VersionRecord) -> VersionRecord:
    """Returns a version as a listing shows it: it is destroyed with its key, unless that happens earlier."""
    is_earlier = version.state is VersionState.DESTROY_SCHEDULED and version.destroy_ms <= (key.purge_ms or 0)
    if not key.purge_ms or is_earlier or version.state is VersionState.DESTROYED:
        return version
    return replace(version, state=VersionState.DESTROY_SCHEDULED, destroy_ms=key.purge_ms)


def _unschedule(state: State, key: KeyRecord) -> None:
    cancel(state, key.purge_ms or 0, FINISH, key.key_id)
    state.graces.pop((key.key_id, WHOLE_KEY), None)
