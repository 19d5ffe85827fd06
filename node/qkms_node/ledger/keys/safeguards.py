"""Refuses commands that would undo a key's protection, whichever protocol they come from.

The check runs before every rule. It only refuses, and only from cluster version 12 on, so earlier log entries keep
their results. A restore replays the audit log with the rules alone.
"""

from itertools import takewhile
from typing import Protocol, cast

from qkms_node.ledger import commands as c
from qkms_node.ledger.facts import Safeguard
from qkms_node.ledger.keys.conditions import require_enabled
from qkms_node.ledger.keys.copies import is_copy, iterate_compromised
from qkms_node.ledger.keys.discarding import require_discardable
from qkms_node.ledger.keys.importing import list_missing
from qkms_node.ledger.keys.numbers import first_number, iterate_numbers
from qkms_node.ledger.keys.protection import is_fixed, serves_kmip_client
from qkms_node.ledger.keys.records import KeyRecord, VersionState
from qkms_node.ledger.members.cluster_version import RELEASE_0_4, RELEASE_0_13, cluster_version
from qkms_node.ledger.state import Refusal, State


class _OnKey(Protocol):
    """Every command with a safeguard names its key."""

    key_id: str


def check_safeguards(state: State, command: c.AnyCommand) -> None:
    """Raises Refusal if the command would undo its key's protection.

    A command that passes still has to meet the conditions of its rule.
    """
    if command.FACTS.safeguard is Safeguard.NONE or cluster_version(state) < RELEASE_0_4:
        return
    key = state.keys.get(cast("_OnKey", command).key_id)
    if key is not None and serves_kmip_client(key):
        _check_first_version(state, key, command)
    if key is not None and key.partner_id:
        _check_shared(state, key, command)
    if isinstance(command, c.ImportKey):
        _check_import(state, key, command)
    elif key is not None:
        for minimum in _list_new_minimums(key, command):
            _require_outside_gaps(state, key, minimum)
        if isinstance(command, c.UpdateKey) and command.changes.deletion_protection:
            _require_none_scheduled(state, key)


def require_no_kmip_client(key: KeyRecord) -> None:
    """Refuses to remove or replace a key of Vault's API that a KMIP client has activated."""
    if key.transit and serves_kmip_client(key) and not is_fixed(key):
        raise Refusal(
            "DELETION_PROTECTED",
            f"a KMIP client uses keys/{key.key_id}; let it revoke the key first or, if it is gone, give the key "
            "the label kmip-activated=0",
            name=f"keys/{key.key_id}",
        )


def _check_first_version(state: State, key: KeyRecord, command: c.AnyCommand) -> None:
    """Refuses a command that would take a key's first version away from the KMIP client that uses it.

    Earlier releases could rotate a KMIP object, so the first version is not always the primary one.
    """
    if is_fixed(key) and _rotates(state, key, command):
        raise Refusal(
            "ILLEGAL_TRANSITION",
            f"keys/{key.key_id} is a KMIP object and cannot be rotated, because its client knows only one "
            "version; let the client replace it with ReKey or a new object",
            state="FIXED",
        )
    if isinstance(command, c.DiscardKey):
        require_no_kmip_client(key)
    first = first_number(state, key.key_id)
    name = f"version {first} of keys/{key.key_id}"
    if isinstance(command, c.UpdateKey | c.ConfigureKey):
        for old, new in _pair_minimums(key, command.changes):
            if max(first, old) < new <= key.primary:
                raise Refusal(
                    "MIN_VERSION_TOO_HIGH",
                    f"a minimum of {new} would exclude {name}, the only one that its KMIP client can use; "
                    "let the client revoke the object instead",
                    actual=first,
                )
    if isinstance(command, c.DestroyVersion) and command.version == first != key.primary:
        is_superseded = state.versions[key.key_id, first].state is VersionState.DEACTIVATED
        if is_superseded and first not in (key.revoked or ()):
            raise Refusal(
                "VERSION_IS_PRIMARY",
                f"{name} is the only one that its KMIP client can use; let the client destroy the object, or "
                "disable this version first",
            )


def _check_shared(state: State, key: KeyRecord, command: c.AnyCommand) -> None:
    """A key that is shared with a partner gets no version that the partner lacks."""
    match command:
        case c.ActivateVersion():
            return
        case c.ImportKey(when_present=c.WhenPresent.REPLACE):
            pass
        case c.ConfigureKey(changes=changes) if changes.rotation_period_ms:
            pass
        case _ if not _rotates(state, key, command):
            return
    raise Refusal(
        "ILLEGAL_TRANSITION",
        f"keys/{key.key_id} is shared with the partner {key.partner_id}, who would lack a version that is made "
        f"here; rotate it with `qkms keys stage {key.key_id} --partner {key.partner_id}`",
        state="SHARED",
    )


def _rotates(state: State, key: KeyRecord, command: c.AnyCommand) -> bool:
    """Returns whether a command gives the key another version, now or by turning on automatic rotation.

    An update that only repeats the key's current rotation settings does not count.
    """
    match command:
        case c.ActivateVersion():
            return command.version == key.staged
        case c.ImportKey():
            adds = command.when_present in (c.WhenPresent.MERGE, c.WhenPresent.APPEND)
            return adds and bool(list_missing(state, command))
        case c.UpdateKey(changes=changes):
            sets_period = changes.rotation_period_ms not in (None, 0, key.rotation_period_ms)
            return sets_period or bool(changes.prefer_qkd and not key.prefer_qkd)
        case _:
            return command.FACTS.safeguard is Safeguard.ROTATES


def _check_import(state: State, key: KeyRecord | None, command: c.ImportKey) -> None:
    """Refuses an import that would undo a compromise, a disable or a restriction that was set in this cluster.

    An imported backup of a key has no version states and only a few settings, so it would silently reset them.
    """
    if key is not None and (command.when_present is c.WhenPresent.REFUSE or command.authorized_as_new):
        return  # its rule refuses it
    added = {version.version: version for version in list_missing(state, command)}
    for marked in iterate_compromised(state, command.key_id):
        if marked.version in added and is_copy(marked, added[marked.version]):
            raise Refusal(
                "VERSION_COMPROMISED",
                f"version {marked.version} of keys/{command.key_id} was marked as compromised, and this import "
                "would bring it back into use; use a backup that was taken since, which leaves it out",
            )
    if key is not None and command.when_present is c.WhenPresent.REPLACE:
        _check_replacement(state, key, command)
    for kept_id in state.keys.after("", f"{command.key_id}~"):
        _check_deleted_copy(state, state.keys[kept_id], added)


def _check_deleted_copy(state: State, kept: KeyRecord, added: dict[int, c.ImportedVersion]) -> None:
    """Refuses to import a version that is disabled in `kept`, a discarded key of the same name.

    Otherwise a caller could enable a key by deleting or replacing it, and then importing its backup.
    """
    for number, given in added.items():
        known = state.versions.get((kept.key_id, number))
        if known and is_copy(known, given) and (kept.disabled or known.state is VersionState.SUSPENDED):
            raise Refusal(
                "VERSION_DISABLED",
                f"version {number} is disabled in the deleted key {kept.key_id}, and this import would undo that; "
                "recover that key and enable it, or use another name",
                state=known.state.name,
            )


def _check_replacement(state: State, key: KeyRecord, command: c.ImportKey) -> None:
    require_discardable(key)
    require_no_kmip_client(key)
    require_enabled(key)
    for given in command.versions:
        known = state.versions.get((key.key_id, given.version))
        if known is None or not is_copy(known, given):
            continue
        is_revoked = given.version in (key.revoked or ())
        if is_revoked or known.state is VersionState.SUSPENDED:
            raise Refusal(
                "VERSION_DISABLED",
                f"keys/{key.key_id}/versions/{given.version} is {'revoked' if is_revoked else 'disabled'}, and "
                f"this restore would undo that; {'' if is_revoked else 'enable it first, or '}use another name",
                state=known.state.name,
            )
    if dropped := _list_dropped_demands(key, command.key):
        raise Refusal(
            "ILLEGAL_TRANSITION",
            f"replacing keys/{key.key_id} would drop its {', '.join(dropped)}, which a backup does not have; "
            "lift that with `qkms keys update` first, or use another name",
        )


def _list_dropped_demands(key: KeyRecord, new: c.CreateKey) -> list[str]:
    """Returns the names of the requirements that `key` has, and that its replacement `new` would drop or weaken.

    The context that a derived key requires does not count. It belongs to the key's type, which a restore may
    change.
    """
    of_type = ("context",) if key.transit and key.transit.derived else ()
    is_dropped = {
        "required_grade": key.required_grade not in (0, new.required_grade),
        "refuse_relays": key.refuse_relays and not new.refuse_relays,
        "max_qber": key.max_qber and not 0 < new.max_qber <= key.max_qber,
        "required_context": set(key.required_context or ()) - {*of_type, *(new.required_context or ())},
    }
    return [name for name, dropped in is_dropped.items() if dropped]


def _require_none_scheduled(state: State, key: KeyRecord) -> None:
    """Refuses a deletion protection that a pending erasure would ignore."""
    if cluster_version(state) < RELEASE_0_13:
        return
    for number in iterate_numbers(state, key.key_id):
        if state.versions[key.key_id, number].state is VersionState.DESTROY_SCHEDULED:
            raise Refusal(
                "ILLEGAL_TRANSITION",
                f"keys/{key.key_id}/versions/{number} is scheduled for destruction, which deletion protection "
                f"would not stop; run `qkms keys restore {key.key_id} {number}` first, or protect the key after "
                "the erasure",
                state=VersionState.DESTROY_SCHEDULED.name,
            )


def _require_outside_gaps(state: State, key: KeyRecord, minimum: int) -> None:
    """Refuses a minimum version that falls into a gap in the key's numbers.

    Suppose that a key has the versions 1, 2 and 86400. A client that wants to keep the last two computes the
    minimum 86399, which would exclude version 2 as well.
    """
    if minimum > key.primary or (key.key_id, minimum) in state.versions:
        return
    below = max(takewhile(minimum.__gt__, iterate_numbers(state, key.key_id)), default=0)
    if below:
        above = next(iterate_numbers(state, key.key_id, minimum), key.primary)
        raise Refusal(
            "INVALID_FIELD",
            f"keys/{key.key_id} has no version {minimum}: its numbers skip from {below} to {above}, as they do "
            f"after a restore, so this minimum would exclude version {below}; name the oldest version to keep",
        )


def _list_new_minimums(key: KeyRecord, command: c.AnyCommand) -> list[int]:
    """Returns the minimum versions that a command changes.

    Unchanged values are left out, because Terraform sends all settings again with each update.
    """
    match command:
        case c.UpdateKey() | c.ConfigureKey():
            return [new for _, new in _pair_minimums(key, command.changes)]
        case c.TrimKey() if key.transit and command.min_available != key.transit.min_available:
            return [command.min_available]
        case _:
            return []


def _pair_minimums(key: KeyRecord, changes: c.KeyChanges) -> list[tuple[int, int]]:
    """The present and the new value of each minimum version that changes."""
    pairs = (key.min_decrypt, changes.min_decrypt), (key.min_encrypt, changes.min_encrypt)
    return [(old, new) for old, new in pairs if new is not None and new != old]
