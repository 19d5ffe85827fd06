"""Adds the keys that were created just before the time that a restore goes back to. Pure.

A frame has the changes of about two seconds, and is merged as a whole or not at all. So the frame that spans that
time is left out, although its first changes belong to the chosen state. The audit log replays those, but it has no
key material. This takes the new keys from that frame.

The frame has only each row's last value. If a later record in it has changed the settings of such a key, its own
are unknown, so it comes back disabled.
"""

from collections.abc import Sequence

from msgspec import UNSET
from msgspec.structs import replace

from qkms_node.ledger.backups.frames import OpenedFrame
from qkms_node.ledger.keys.internal import INTERNAL
from qkms_node.ledger.keys.records import KeyRecord, VersionRecord, VersionState
from qkms_node.ledger.keys.rules import resume_rotation
from qkms_node.ledger.state import State
from qkms_node.service.restore import stricter
from qkms_node.service.restore.replay.findings import Finding
from qkms_node.service.restore.replay.records import decode_record


def add_last_keys(state: State, frame: OpenedFrame, until_ms: int, unapplied: list[Finding]) -> set[str]:
    """Returns the names of the keys that it has added, and notes in `unapplied` those that it has disabled."""
    later = [each for each in map(decode_record, frame.audit) if each.time_ms >= until_ms]
    erased = {each.resource_id for each in later if each.method == "erase_key"}
    changed = {each.resource_id for each in later if each.method in (*stricter.METHODS, "import_key")}
    versions: dict[str, list[VersionRecord]] = {}
    for (key_id, _), version in frame.rows.get("versions", {}).items():
        if version is not None and version.create_ms < until_ms:
            versions.setdefault(key_id, []).append(version)
    added = set()
    for key_id, key in frame.rows.get("keys", {}).items():
        if key is None or key.delete_ms or key_id in INTERNAL or state.is_taken(key_id):
            continue
        if state.time_ms <= key.create_ms < until_ms and (not key.purge_ms or key_id in erased):
            key = replace(key, disabled=key.disabled or key_id in changed, purge_ms=UNSET)
            _add_key(state, key, versions.get(key_id, []))
            added.add(f"keys/{key_id}")
            if key_id in changed:
                text = "its settings changed just after that time, so it is disabled; check them, and enable it"
                unapplied.append(Finding(f"keys/{key_id}", text, key.create_ms))
    for place, chain in frame.rows.get("chains", {}).items():
        if chain and f"keys/{place[0]}" in added and place in state.versions:
            state.chains[place] = chain
    return added


def _add_key(state: State, key: KeyRecord, versions: Sequence[VersionRecord]) -> None:
    """Stores a key without its later versions, and without the erasures that were scheduled for the others."""
    numbers = [each.version for each in versions]
    used = [each.version for each in versions if each.activate_ms]
    primary = key.primary if key.primary in numbers else max(used, default=0)
    for version in versions:
        if version.state is VersionState.DESTROY_SCHEDULED:
            unscheduled = VersionState.COMPROMISED if version.compromise_ms else VersionState.SUSPENDED
            version = replace(version, state=unscheduled, destroy_ms=0)
        elif version.version == primary != key.primary and version.state is VersionState.DEACTIVATED:
            version = version if primary in (key.revoked or ()) else replace(version, state=VersionState.ACTIVE)
        state.versions[key.key_id, version.version] = version
    if key.staged not in numbers:
        key = replace(key, staged=0, staged_automatically=UNSET)
    key = replace(key, primary=primary, version_count=max(numbers, default=0), next_rotation_ms=0, step_ms=UNSET)
    state.keys[key.key_id] = resume_rotation(state, key)
