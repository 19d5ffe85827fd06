"""Rules for SAE keys: draw, collect, expire.

The master receives a key in the response to its draw, each slave when its
collection is committed. The log entry of the last collection also erases the
wrapped key, so that no node can deliver it again. The record without its key stays
for a while as a tombstone, so that a proposal repeated because its outcome was
unknown is recognised.
"""

from collections.abc import Sequence

from msgspec.structs import replace

from qkms_node.ledger.commands import CollectSaeKeys, DrawSaeKeys, Outcome
from qkms_node.ledger.registry import applies
from qkms_node.ledger.schedule import cancel
from qkms_node.ledger.sessions.records import SaeKeyRecord
from qkms_node.ledger.state import Refusal, State

EXPIRE = "expire_sae_key"
FORGET = "forget_sae_key"
TOMBSTONE_MS = 600 * 1000
"""How long a tombstone stays: much longer than a node keeps repeating a proposal."""


@applies(DrawSaeKeys)
def draw_sae_keys(state: State, command: DrawSaeKeys) -> Outcome:
    """Stores new keys for every slave, all or none. Repeating it changes nothing."""
    known = [state.sae_keys.get(new.key_id) for new in command.new_keys]
    if any(known):
        return _drawn_before(state, command, known)
    root = state.active_root()
    if command.epoch != root.epoch:
        raise Refusal(
            "EPOCH_CONFLICT",
            f"root epoch {root.epoch} is active, not {command.epoch}; wrap the keys under that one",
            expected=command.epoch,
            actual=root.epoch,
        )
    require_room(state, command.master, command.slaves[0], len(command.new_keys), command.max_waiting)
    expire_ms = state.time_ms + command.ttl_ms
    for new in command.new_keys:
        state.sae_keys[new.key_id] = SaeKeyRecord(
            key_id=new.key_id,
            master=command.master,
            slaves=command.slaves,
            collected={},
            size_bits=command.size_bits,
            grade=root.grade,
            epoch=root.epoch,
            sealed=new.sealed,
            create_ms=state.time_ms,
            expire_ms=expire_ms,
            fresh=new.fresh,
        )
        state.schedule(expire_ms, EXPIRE, new.key_id)
    return Outcome(state.revision + 1, changed=True)


@applies(CollectSaeKeys)
def collect_sae_keys(state: State, command: CollectSaeKeys) -> Outcome:
    """Delivers all keys to the slave, or none; erases those that every slave has. Repeating it changes nothing."""
    request_id = command.request.request_id
    known = [state.sae_keys.get(key_id) for key_id in command.key_ids]
    if all(record is not None and record.collected.get(command.slave) == request_id for record in known):
        return Outcome(state.revision, note="already collected")
    for record in collectable(state, command.master, command.slave, command.key_ids):
        given = replace(record, collected=record.collected | {command.slave: request_id})
        if len(given.collected) == len(given.slaves):
            cancel(state, given.expire_ms, EXPIRE, given.key_id)
            given = _erased(state, given)
        state.sae_keys[given.key_id] = given
    return Outcome(state.revision + 1, changed=True)


def collectable(state: State, master: str, slave: str, key_ids: Sequence[str]) -> list[SaeKeyRecord]:
    """Returns the records that the slave may collect now, in the order of `key_ids`.

    Refuses with SAE_KEY_NOT_FOUND if a key does not exist or is no longer available; otherwise with
    SAE_KEY_NOT_NAMED if a key was not drawn by this master for this slave.
    """
    found = [state.sae_keys.get(key_id) for key_id in key_ids]
    records = [record for record in found if record is not None and _waits(record, slave)]
    if len(records) != len(key_ids):
        raise Refusal("SAE_KEY_NOT_FOUND", "one or more keys were never drawn, were collected, or have expired")
    for record in records:
        if record.master != master or slave not in record.slaves:
            raise Refusal(
                "SAE_KEY_NOT_NAMED", f"saeKeys/{record.key_id} was not drawn by SAE {master} for SAE {slave}"
            )
    return records


def require_room(state: State, master: str, slave: str, number: int, max_waiting: int) -> None:
    """Refuses with SAE_KEYS_WAITING if this many more keys would exceed the pair's limit."""
    waiting = waiting_keys(state, master, slave)
    if waiting + number > max_waiting:
        raise Refusal(
            "SAE_KEYS_WAITING",
            f"{waiting} keys of SAE {master} wait for SAE {slave}, of at most "
            f"{max_waiting}; collect them, or wait until they expire",
            waiting=waiting,
        )


def waiting_keys(state: State, master: str, slave: str) -> int:
    """The number of uncollected keys that the master drew with this slave as the first."""
    return state.sae_keys.counts["pair"][master, slave]


def expire_due(state: State, key_id: str) -> bool:
    """Erases a key that some slave did not collect in time; returns True if there was one."""
    record = state.sae_keys.get(key_id)
    if record is None or not record.sealed:
        return False
    state.sae_keys[key_id] = _erased(state, record)
    return True


def forget_due(state: State, key_id: str) -> bool:
    """Deletes a tombstone. Returns False: like forgetting a request, this gets no new revision."""
    state.sae_keys.pop(key_id, None)
    return False


def _erased(state: State, record: SaeKeyRecord) -> SaeKeyRecord:
    """Returns the tombstone of a key and schedules its deletion."""
    state.schedule(state.time_ms + TOMBSTONE_MS, FORGET, record.key_id)
    if fresh := record.fresh:  # a node that was down still has to take its QKD key from its KME
        fresh = replace(fresh, shares=tuple(replace(share, wrapped=b"") for share in fresh.shares))
    return replace(record, sealed=b"", fresh=fresh)


def _drawn_before(state: State, command: DrawSaeKeys, known: Sequence[SaeKeyRecord | None]) -> Outcome:
    """Recognises a repeated draw: nodes never reuse a key_ID, so the same ids and parties mean the same draw."""
    parties = command.master, command.slaves
    if any(record is None or (record.master, record.slaves) != parties for record in known):
        raise Refusal("SAE_KEY_EXISTS", "a key_ID of the draw exists already; draw others")
    return Outcome(state.revision, note="already drawn")


def _waits(record: SaeKeyRecord, slave: str) -> bool:
    """Returns True if the key is held and this slave has not collected it; does not check that it may."""
    return bool(record.sealed) and slave not in record.collected
