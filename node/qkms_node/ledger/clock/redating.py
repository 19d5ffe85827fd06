"""Corrects the records that are dated in the future after the ledger's time went back.

Suppose that the time goes back from 15:00 to 12:00. A grant that was created at 14:50 to expire at 15:30 has 30
minutes left, so it now expires at 12:30. A rotation period that began at 14:50 now begins at 12:00. A grant from
11:00 was created while the clocks were right, so its expiry stays.

Large tables are corrected in parts, and each part is a scheduled action. `stored_times` declares what happens to
each field.
"""

from collections.abc import Callable
from typing import Any

from msgspec import UNSET
from msgspec.structs import replace

from qkms_node.ledger.access.records import TokenRecord
from qkms_node.ledger.access.rules import EXPIRE_GRANT
from qkms_node.ledger.clock.records import LATEST, RewindRecord
from qkms_node.ledger.keys.internal import INTERNAL
from qkms_node.ledger.keys.records import VersionRecord
from qkms_node.ledger.keys.rules import EXPIRE_IMPORT, with_next_rotation
from qkms_node.ledger.kmip.records import KmipRecord
from qkms_node.ledger.members import joining
from qkms_node.ledger.members.cluster_version import RELEASE_0_5, RELEASE_0_6, RELEASE_0_11, cluster_version
from qkms_node.ledger.records import Record
from qkms_node.ledger.schedule import cancel
from qkms_node.ledger.sessions import rules as sessions
from qkms_node.ledger.sessions import sae_keys
from qkms_node.ledger.state import SESSION_MEMORY_MS, State
from qkms_node.ledger.store.tables import SHARDS, Table

REDATE = "redate_after_rewind"
AT_ONCE = 1_000
"""The size of one part. Once it has visited this many records, a part finishes its shard and stops."""

Move = Callable[[int], int]

_EXPIRING = {
    "grants": {EXPIRE_GRANT: 0},
    "sessions": {sessions.EXPIRE: 0, sessions.FORGET: SESSION_MEMORY_MS},
    "sae_keys": {sae_keys.EXPIRE: 0},
    "wrappings": {EXPIRE_IMPORT: 0},
}
"""For each table: the kinds of actions that a record schedules, each with its delay after the expiry."""


def begin(state: State, rewind: RewindRecord) -> None:
    """Corrects the small tables, and schedules the first part of the others."""
    now_ms = state.time_ms
    move = _plan_move(rewind)
    for node_id, token in list(state.join_tokens.items()):  # they do not tell when they were made
        _move_expiry(state, state.join_tokens, node_id, move(token.expire_ms), {joining.FORGET: joining.MEMORY_MS})
    for name, handover in list(state.handovers.items()):
        state.handovers[name] = replace(handover, expire_ms=move(handover.expire_ms))
    for name, backup in list(state.backups.items()):
        state.backups[name] = _limit(backup, now_ms, "create_ms")
    for epoch, root in list(state.roots.items()):
        state.roots[epoch] = _limit(root, now_ms, "stage_ms", "activate_ms")
    in_use = [key for keys in state.certificates.in_use.values() for key in keys]
    _limit_in_order(state.certificates, in_use, now_ms, "in_use_ms")
    _limit_in_order(state.audit_keys, list(state.audit_keys), now_ms, "register_ms")
    state.schedule(now_ms, REDATE, "0")


def redate_due(state: State, first_shard: str) -> bool:
    """Corrects one part, and schedules the next; returns True if a record changed."""
    rewind = state.rewinds.get(LATEST)
    if rewind is None:  # a restore has replaced the ledger
        return False
    move = _plan_move(rewind)
    visited = 0
    tables: dict[str, Table[Any, Any]] = {
        name: getattr(state, name) for name in ("versions", "keys", "tokens", *_EXPIRING)
    }
    if cluster_version(state) >= RELEASE_0_11:
        tables["certificates"] = state.certificates
    before = {name: table.changes for name, table in tables.items()}
    for shard in range(int(first_shard), SHARDS):
        if visited >= AT_ONCE:
            state.schedule(state.time_ms + 1, REDATE, str(shard))
            break
        for name, table in tables.items():
            for key in sorted(table.shard(shard)):
                _redate(state, name, key, move)
                visited += 1
    if state.grants.changes != before["grants"]:
        state.access_revision = state.revision + 1
    return any(table.changes != before[name] for name, table in tables.items())


def _plan_move(rewind: RewindRecord) -> Move:
    """Returns a function that moves a deadline back, so that as much time is left as before the rewind.

    The function never makes a deadline later.
    """
    return lambda end_ms: min(end_ms, rewind.to_ms + max(0, end_ms - rewind.from_ms))


def _redate(state: State, name: str, key: Any, move: Move) -> None:
    table = getattr(state, name)
    record = table[key]
    if name == "keys":
        _redate_key(state, key, move)
    elif name == "versions":
        # If it seemed newer than a later root, it would not be reported as exposed with its own.
        if record.create_ms > state.time_ms:
            table[key] = replace(record, create_ms=state.rewinds[LATEST].to_ms)
    elif name == "tokens":
        if (token := _redate_token(record, state.rewinds[LATEST], state.time_ms, move)) != record:
            table[key] = token
    elif name == "certificates":
        if (limited := _limit(record, state.time_ms, "used_ms", "sign_ms")) is not record:
            table[key] = limited
    elif record.create_ms > state.time_ms:
        table[key] = replace(record, create_ms=state.time_ms)
        _move_expiry(state, table, key, move(record.expire_ms), _EXPIRING[name])


def _move_expiry(state: State, table: Table[str, Any], key: str, end_ms: int, actions: dict[str, int]) -> None:
    record = table[key]
    table[key] = replace(record, expire_ms=end_ms)
    for kind, delay_ms in actions.items():
        if (record.expire_ms + delay_ms, kind, key, 0) in state.due:
            cancel(state, record.expire_ms + delay_ms, kind, key)
            state.schedule(end_ms + delay_ms, kind, key)


def _redate_token(token: TokenRecord, rewind: RewindRecord, now_ms: int, move: Move) -> TokenRecord:
    was_stored_before = token.revision < rewind.revision
    expire_ms = min(token.expire_ms, now_ms + token.ttl_ms)  # it may have been renewed at a wrong time
    if token.create_ms <= (rewind.to_ms if was_stored_before else now_ms):
        return replace(token, expire_ms=expire_ms)
    last_ms = move(token.max_expire_ms) if token.max_expire_ms else UNSET
    expire_ms = move(token.expire_ms) if was_stored_before else min(expire_ms, last_ms or expire_ms)
    # All get one date, so that no child seems older than its parent.
    return replace(token, create_ms=rewind.to_ms, expire_ms=expire_ms, max_expire_ms=last_ms)


def _redate_key(state: State, key_id: str, move: Move) -> None:
    old = state.keys[key_id]
    now_ms = state.time_ms
    if old.delete_ms:
        return
    changes = state.versions.changes
    for number in sorted({old.primary, old.staged, old.version_count}):
        if (place := (key_id, number)) in state.versions:
            _redate(state, "versions", place, move)
            if (version := _redate_version(state.versions[place], now_ms, move)) != state.versions[place]:
                state.versions[place] = version
    key = _limit(old, now_ms, "create_ms", "requested_ms", "republished_ms")
    if key.kmip and cluster_version(state) >= RELEASE_0_5:
        key = replace(key, kmip=_redate_object(key.kmip, now_ms // 1000))
    if key.stale_until_ms > now_ms and key.revision < state.rewinds[LATEST].revision:
        key = replace(key, stale_until_ms=move(key.stale_until_ms))
    if key != old or state.versions.changes != changes:
        # An internal key with a new revision would count as renewed (`is_exposed`).
        keeps_revision = key_id in INTERNAL and cluster_version(state) >= RELEASE_0_6
        revision = old.revision if keeps_revision else state.revision + 1
        state.keys[key_id] = replace(with_next_rotation(state, key), revision=revision)


def _redate_object(record: KmipRecord, now_s: int) -> KmipRecord:
    """Moves a KMIP object's future dates to the present, except those that its client has chosen."""
    given = record.restrictions
    given = _limit(given, now_s, "revoke_s", *(["activate_s"] if given.activated else []))
    return _limit(replace(record, restrictions=given), now_s, "change_s", "destroy_s")


def _redate_version(version: VersionRecord, now_ms: int, move: Move) -> VersionRecord:
    if staging := version.staging:
        if staging.stage_ms > now_ms:
            staging = replace(staging, activate_after_ms=move(staging.activate_after_ms))
        version = replace(version, staging=_limit(staging, now_ms, "stage_ms", "validate_ms"))
    ended = () if version.wrapped else ("destroy_ms",)
    return _limit(version, now_ms, "activate_ms", "compromise_ms", *ended)


def _limit_in_order[R: Record](table: Table[str, R], keys: list[str], now_ms: int, field: str) -> None:
    """Moves the future times in `field` to the present, and keeps the records in their order.

    This is for tables in which the record with the latest time is the current one. The latest record is limited to
    `now_ms`, the one before it to a millisecond earlier, and so on.
    """
    for age, key in enumerate(sorted(keys, key=lambda key: (getattr(table[key], field), key), reverse=True)):
        table[key] = _limit(table[key], now_ms - age, field)


def _limit[R: Record](record: R, now: int, *fields: str) -> R:
    """Returns the record with each of `fields` lowered to `now` if it is later."""
    future = [field for field in fields if (getattr(record, field) or 0) > now]
    return replace(record, **dict.fromkeys(future, now)) if future else record
