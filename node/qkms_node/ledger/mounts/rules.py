"""Rules for the mounts of Vault's API. Which mount a key is in follows from its id (`qkms.key_ids`)."""

from msgspec.structs import replace

from qkms.key_ids import DEFAULT_MOUNT
from qkms_node.ledger.access.ownership import check_creator
from qkms_node.ledger.commands import DisableMount, EnableMount, Outcome, TuneMount
from qkms_node.ledger.mounts.records import MountRecord
from qkms_node.ledger.registry import applies
from qkms_node.ledger.state import Refusal, State

MAX_MOUNTS = 2_000
MAX_PER_CREATOR = 1_000
MAX_SHOWN_BYTES = 2_048


def resource_of(path: str) -> str:
    """Returns the name by which access rules refer to a mount, such as `team:` for the mount `team`.

    This is the id that a key with an empty name would have in the mount. So the pattern `team:*` covers the mount
    as well as its keys.
    """
    return f"{path.replace('/', ':')}:"


def find_mount(state: State, path: str) -> MountRecord | None:
    """The record of a mount, or the defaults for one that exists without a record."""
    record = state.mounts.get(path)
    if record is None and (path == DEFAULT_MOUNT or path in state.keys.counts["mount"]):
        return MountRecord(path, "", 0)
    return record


def require_mount(state: State, path: str) -> MountRecord:
    """Like `find_mount`, but refuses with INVALID_FIELD if there is no such mount."""
    if (record := find_mount(state, path)) is None:
        # Terraform recognizes the first sentence.
        raise Refusal("INVALID_FIELD", f"No secret engine mount at {path}/; enable it first", mount=path)
    return record


@applies(EnableMount)
def enable_mount(state: State, command: EnableMount) -> Outcome:
    """Enables a mount, unless its path equals, contains or lies within that of an enabled mount.

    The default mount is an exception: it may be enabled again.
    """
    path = command.mount_path
    _check_owner(state, command)
    if path != DEFAULT_MOUNT:
        for other in sorted({DEFAULT_MOUNT, *(each.path for each in state.mounts.values() if each.is_enabled)}):
            if f"{path}/".startswith(f"{other}/") or other.startswith(f"{path}/"):
                raise Refusal("INVALID_FIELD", f"path is already in use at {other}/", mount=other)
    record = state.mounts.get(path) or MountRecord(path, "", 0)
    return _store(state, command, replace(record, is_enabled=True))


@applies(TuneMount)
def tune_mount(state: State, command: TuneMount) -> Outcome:
    """Changes the settings of a mount that exists."""
    record = require_mount(state, command.mount_path)
    _check_owner(state, command)
    if command.disable_upsert is not None:
        record = replace(record, disable_upsert=command.disable_upsert)
    return _store(state, command, record)


@applies(DisableMount)
def disable_mount(state: State, command: DisableMount) -> Outcome:
    """Removes a mount's record, if it has one. Refuses while keys would keep the mount in existence."""
    _check_owner(state, command)
    if command.mount_path in state.keys.counts["mount"]:
        raise Refusal(
            "KEY_EXISTS",
            f"{command.mount_path}/ is not disabled: its keys were deleted, but new ones are being created; "
            "stop its clients, and retry",
            name=f"mounts/{command.mount_path}",
        )
    if state.mounts.pop(command.mount_path, None) is None:
        return Outcome(state.revision, note="already disabled")
    return Outcome(state.revision + 1, changed=True)


def _check_owner(state: State, command: EnableMount | TuneMount | DisableMount) -> None:
    if (record := find_mount(state, command.mount_path)) is not None:
        check_creator(command.request, resource_of(record.path), record.creator)


def _store(state: State, command: EnableMount | TuneMount, record: MountRecord) -> Outcome:
    shown = {name: value for name, value in sorted((record.shown | command.shown).items()) if value}
    if sum(len(name) + len(value.encode()) for name, value in shown.items()) > MAX_SHOWN_BYTES:
        raise Refusal("INVALID_FIELD", f"the settings of a mount have at most {MAX_SHOWN_BYTES} bytes in total")
    record = replace(record, shown=shown)
    if record == find_mount(state, record.path):
        return Outcome(state.revision, note="already so")
    if record.path not in state.mounts:
        creator = "" if record.path == DEFAULT_MOUNT else command.request.principal
        _require_room(state, creator)
        record = replace(record, creator=creator, create_ms=state.time_ms)
    state.mounts[record.path] = record
    return Outcome(state.revision + 1, changed=True)


def _require_room(state: State, creator: str) -> None:
    for holder, used, limit in (
        ("the cluster", len(state.mounts), MAX_MOUNTS),
        (creator, state.mounts.counts["creator"][creator], MAX_PER_CREATOR),
    ):
        if used >= limit:
            raise Refusal("LEDGER_FULL", f"{holder} has reached its limit of {limit} mounts; disable unused ones")
