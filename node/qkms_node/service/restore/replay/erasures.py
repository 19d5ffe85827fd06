"""Replays the erasures of whole keys, so that a restore brings no erased key back into use."""

from collections.abc import Sequence

import msgspec
from msgspec.structs import replace

from qkms_node.ledger import commands as c
from qkms_node.ledger.keys import erasure
from qkms_node.ledger.state import State
from qkms_node.service.restore.replay.findings import Finding, Findings
from qkms_node.service.restore.replay.keys import UNKNOWN_GRACE_MS
from qkms_node.service.restore.replay.records import Mutation, Number


class _Detail(msgspec.Struct):
    grace_ms: Number = UNKNOWN_GRACE_MS


class ErasureReplay:
    """Schedules, cancels and finishes erasures in `state`."""

    METHODS = frozenset({"erase_key", "restore_key", erasure.FINISH})

    def __init__(self, state: State) -> None:
        self._state = state
        self._last: dict[str, Finding] = {}

    def apply(self, record: Mutation) -> None:
        """Raises Refusal if the record does not fit the key's state; AuditBroken."""
        state = self._state
        key = state.keys.get(record.resource_id)
        if key is None or (record.method == "erase_key" and key.purge_ms):
            return
        if record.method == "erase_key":
            grace_ms = (record.read_detail(_Detail) or _Detail()).grace_ms
            erasure.schedule(state, replace(key, deletion_protection=False), grace_ms)
            text = f"disabled, and to be erased; `qkms keys restore {key.key_id}` cancels that"
        elif record.method == "restore_key":
            erasure.restore_key(state, c.RestoreKey(c.Request("", b"", ""), key.key_id))
            text = "its erasure is cancelled"
        else:
            erasure.finish(state, key)
            text = "erased"
        self._last[key.key_id] = Finding(record.resource, text, record.time_ms)

    def finish(self, findings: Findings) -> None:
        """Reports the last step of each key."""
        findings.applied += self._last.values()


def defer_erasures(defences: Sequence[Mutation], later: Sequence[Mutation]) -> list[Mutation]:
    """Returns the defences of a restore to an earlier time, such that none erases a key in haste.

    An intruder may have chosen the grace period, so it becomes UNKNOWN_GRACE_MS. If a later record has cancelled
    the erasure, the key is only disabled.
    """
    cancelled = {each.resource: each.n for each in later if each.method == "restore_key"}
    erased = {each.resource: each.n for each in defences if each.method == "erase_key"}

    def defer(record: Mutation) -> Mutation:
        is_cancelled = cancelled.get(record.resource, 0) > erased[record.resource]
        return replace(record, method="disable_key" if is_cancelled else record.method, detail=None)

    return [defer(each) if each.method == "erase_key" else each for each in defences]
