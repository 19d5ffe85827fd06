"""Keeps the settings of a key that became stricter after the restored state. Pure.

A later value stays if going back would allow something more, and going forward would not. A value that is both
stricter and looser, such as another creator, is undone, because the intruder may have chosen it.
"""

from collections.abc import Mapping
from contextlib import suppress
from typing import Any

import msgspec
from msgspec.structs import replace

from qkms_node.ledger.commands import KeyChanges
from qkms_node.ledger.keys.leases import find_end_of_use
from qkms_node.ledger.keys.records import KeyRecord, VersionState
from qkms_node.ledger.keys.rules import touch, with_changes, with_pin
from qkms_node.ledger.keys.usage import Use, require_demands_met, require_recent
from qkms_node.ledger.keys.versions import end_use
from qkms_node.ledger.keys.widening import OF_KMIP, read_settings, widens
from qkms_node.ledger.kmip.labels import DamagedLabels, read_record
from qkms_node.ledger.kmip.objects import store_record
from qkms_node.ledger.kmip.records import Restrictions
from qkms_node.ledger.state import Refusal, State
from qkms_node.service.restore.replay.keys import describe_setting
from qkms_node.service.restore.replay.records import Mutation

METHODS = frozenset({"update_key", "configure_key", "change_object"})

type Settings = Mapping[str, Any]


class _Detail(msgspec.Struct):
    changes: KeyChanges = KeyChanges()
    restrictions: Restrictions | None = None
    grace_ms: int | None = None


class SettingsLog:
    """Follows the settings of the restored keys through the later audit records.

    The record of a KMIP object has all its restrictions, so only the one before it shows what it has changed.
    """

    def __init__(self, state: State) -> None:
        self._state = state
        self._settings: dict[str, dict[str, Any]] = {}
        self._replaced: set[str] = set()

    def follow(self, record: Mutation) -> Settings:
        """Returns the settings that the next record has changed of a restored key. Raises AuditBroken."""
        key_id = record.resource_id
        if record.method not in METHODS:
            self._note_name(record)
            return {}
        if (key := self._state.keys.get(key_id)) is None or key_id in self._replaced:
            return {}
        before = self._settings.setdefault(key_id, read_settings(key))
        detail = record.read_detail(_Detail) or _Detail()
        given = read_settings(with_changes(key, detail.changes))
        given = {name: value for name, value in given.items() if getattr(detail.changes, name, None) is not None}
        if detail.restrictions is not None:
            given = {name: getattr(detail.restrictions, name) for name in OF_KMIP}
        changed = {name: value for name, value in given.items() if value != before[name]}
        before |= changed
        return changed

    def _note_name(self, record: Mutation) -> None:
        """After a deletion, the records of that name belong to another key."""
        replaces = (
            record.method == "import_key" and (record.read_detail(_Detail) or _Detail()).grace_ms is not None
        )
        if replaces or record.method == "discard_key":
            self._replaced.add(record.resource_id)
        elif record.method == "recover_key":
            self._replaced.discard(record.resource_id)


def split_stricter(key: KeyRecord, later: Settings) -> tuple[Settings, Settings]:
    """Returns the later settings that only refuse more than the key's, and those that also allow more."""
    own = read_settings(key)
    refusing = {name: value for name, value in later.items() if widens(name, value, own[name])}
    mixed = {name: value for name, value in refusing.items() if widens(name, own[name], value)}
    return {name: value for name, value in refusing.items() if name not in mixed}, mixed


def set_settings(state: State, key: KeyRecord, settings: Settings, *, pins: bool) -> None:
    """Stores a key with stricter settings. With `pins`, Vault's API cannot lift a new deletion protection."""
    own = {name: value for name, value in settings.items() if name not in OF_KMIP}
    changed = replace(key, **own, stale_until_ms=find_end_of_use(state, key))
    if "min_decrypt" in own:
        changed = replace(changed, own_minimum=msgspec.UNSET)
    if pins:
        changed = with_pin(changed, KeyChanges(deletion_protection=own.get("deletion_protection")))
    touch(state, changed)
    if limits := {name: value for name, value in settings.items() if name in OF_KMIP}:
        with suppress(DamagedLabels):  # such an object refuses every use
            record = read_record(changed)
            store_record(state, changed, replace(record, restrictions=replace(record.restrictions, **limits)))


def end_unfit_primary(state: State, key: KeyRecord) -> bool:
    """Deactivates a primary version that fails its key's settings, and returns whether it has done so.

    Those settings were chosen for a later version. No call checks the grade of a primary version.
    """
    primary = state.versions.get((key.key_id, key.primary))
    if primary is None or primary.state not in (VersionState.ACTIVE, VersionState.SUSPENDED):
        return False
    try:
        require_recent(key, primary, Use.PROTECT)
        require_demands_met(state, key, primary)
    except Refusal:
        return end_use(state, key, primary, revokes=False).changed
    return False


def describe_settings(settings: Settings) -> str:
    """Returns a text such as `min_decrypt_version = 2, allow_leases = false`."""
    return ", ".join(describe_setting(name, value) for name, value in settings.items())
