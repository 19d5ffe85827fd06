"""Recognizes the commands that make a withdrawn version usable again, although they are no `enable`.

For example, KMIP's Get refuses a disabled object, but serves a compromised one. So marking a disabled object as
compromised releases its material. A caller who is denied `keys.enable` may take no such detour. The ledger checks
that itself, because the version may be withdrawn while the command is on its way.

Vault's clients manage their keys' minimum versions themselves. So a caller may lower a minimum as far as it has
raised it, until somebody else sets that minimum or the key is deleted.
"""

from collections.abc import Iterable

from qkms_node.ledger import commands as c
from qkms_node.ledger.keys.copies import is_copy, list_namesakes
from qkms_node.ledger.keys.discarding import find_discarded
from qkms_node.ledger.keys.importing import list_missing
from qkms_node.ledger.keys.numbers import iterate_numbers
from qkms_node.ledger.keys.records import KeyRecord, VersionRecord, VersionState
from qkms_node.ledger.keys.recovering import plan_recovery
from qkms_node.ledger.keys.rules import with_changes
from qkms_node.ledger.keys.transitions import DECRYPTS
from qkms_node.ledger.kmip.labels import is_object
from qkms_node.ledger.state import Refusal, State

MayRevive = (
    c.UpdateKey
    | c.ConfigureKey
    | c.CompromiseVersion
    | c.RestoreVersion
    | c.RecoverVersions
    | c.RecoverKey
    | c.ImportKey
)


def refuse_revival(state: State, command: MayRevive) -> None:
    """Refuses with PERMISSION_DENIED if the command would make a withdrawn version usable."""
    if _revives(state, command):
        principal = command.request.principal
        raise Refusal(
            "PERMISSION_DENIED",
            f"{principal} is denied keys.enable on keys/{command.key_id}, and this change would allow the use of "
            "a version that is disabled, compromised, destroyed or below the key's minimum; ask an operator",
            principal=principal,
            action="keys.enable",
        )


def _revives(state: State, command: MayRevive) -> bool:
    key_id = command.key_id
    match command:
        case c.UpdateKey() | c.ConfigureKey():
            key = state.key(key_id)
            return _serves_more(key, with_changes(key, command.changes), command.request.principal)
        case c.CompromiseVersion():
            key = state.key(key_id)
            is_disabled = state.version(key_id, command.version).state is VersionState.SUSPENDED
            return is_disabled and _serves_compromised(key)
        case c.RestoreVersion():
            key = state.key(key_id)
            return bool(state.version(key_id, command.version).compromise_ms) and _serves_compromised(key)
        case c.RecoverVersions():  # A missing key comes back disabled.
            serves = key_id in state.keys and _serves_compromised(state.keys[key_id])
            return serves and any(version.compromise_ms for version in plan_recovery(state, command))
        case c.RecoverKey():
            kept = find_discarded(state, key_id, command.delete_ms)
            versions = (state.versions[kept.key_id, number] for number in iterate_numbers(state, kept.key_id))
            return _has_withdrawn_copy(state, key_id, (each for each in versions if _is_usable(kept, each)))
        case c.ImportKey():
            if key_id in state.keys and command.when_present is c.WhenPresent.REFUSE:
                return False  # Its rule refuses it.
            added = (each for each in list_missing(state, command) if each.version >= command.min_decrypt)
            return _has_withdrawn_copy(state, key_id, added)


def _serves_compromised(key: KeyRecord) -> bool:
    return key.allow_compromised_decrypt or is_object(key)


def _serves_more(old: KeyRecord, new: KeyRecord, principal: str) -> bool:
    return (
        max(new.min_decrypt, 1) < old.get_binding_minimum(principal)
        or (new.allow_compromised_decrypt and not old.allow_compromised_decrypt)
        or (is_object(new) and not is_object(old))
    )


def _is_usable(key: KeyRecord, version: VersionRecord) -> bool:
    return not key.disabled and version.state in DECRYPTS and version.version >= key.min_decrypt


def _has_withdrawn_copy(state: State, key_id: str, versions: Iterable[VersionRecord | c.ImportedVersion]) -> bool:
    """Whether one of these versions is withdrawn in the present key of this name, or in a deleted one."""
    return any(
        holder is not None and is_copy(known, version) and not _is_usable(state.keys[holder], known)
        for version in versions
        for holder, known in list_namesakes(state, key_id, version.version)
    )
