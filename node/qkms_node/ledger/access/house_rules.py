"""A tenant's rules for its keys: the longest rotation period, and the labels that each key must have.

Every protocol creates and changes keys through the commands that are checked here, so none can evade the rules.
A protocol that cannot meet a rule is refused: Vault's API and KMIP set no labels, and a KMIP object never rotates.

A key may be older than a rule. It then stays usable, and any change passes that breaks no rule anew, so that the
key can still be protected, and be corrected step by step. Recovering a deleted or lost key passes too, because its
data may depend on that. `list_broken_rules` tells which rules such a key breaks.
"""

from msgspec.structs import replace

from qkms.durations import describe_duration
from qkms.key_ids import is_object_id, tenant_of
from qkms_node.ledger import commands as c
from qkms_node.ledger.access.records import TenantRecord
from qkms_node.ledger.keys.protection import Rotation, derive_rotation
from qkms_node.ledger.keys.records import KeyRecord
from qkms_node.ledger.keys.rules import with_changes
from qkms_node.ledger.kmip.labels import OWNED
from qkms_node.ledger.state import Refusal, State


def with_default_period(state: State, command: c.AnyCommand) -> c.AnyCommand:
    """Returns the command with the tenant's longest rotation period, if it creates a key that names none."""
    if not isinstance(command, c.CreateKey | c.ImportKey) or not state.tenants:
        return command
    tenant = state.tenants.get(tenant_of(command.key_id))
    creation = command.key if isinstance(command, c.ImportKey) else command
    if tenant is None or not tenant.max_rotation_period_ms or creation.rotation_period_ms:
        return command
    if _explain_no_default(state, command, tenant.max_rotation_period_ms):
        return command
    creation = replace(creation, rotation_period_ms=tenant.max_rotation_period_ms)
    return replace(command, key=creation) if isinstance(command, c.ImportKey) else creation


def check_house_rules(state: State, command: c.AnyCommand) -> None:
    """Refuses with INVALID_FIELD if the command would make a key break a rule of its tenant."""
    if not isinstance(command, c.CreateKey | c.ImportKey | c.UpdateKey | c.ConfigureKey) or not state.tenants:
        return
    tenant = state.tenants.get(tenant_of(command.key_id))
    if tenant is None:
        return
    if isinstance(command, c.UpdateKey | c.ConfigureKey):
        _check_change(tenant, state.key(command.key_id), command.changes)
    elif _creates_key(state, command):
        _check_creation(state, tenant, command)


def list_broken_rules(state: State, key: KeyRecord) -> list[str]:
    """Returns each rule of its tenant that a key breaks, in words that follow the key's name."""
    tenant = state.tenants.get(tenant_of(key.key_id))
    if tenant is None or key.delete_ms:
        return []
    broken = [f"lacks the label {name}" for name in _list_missing(tenant, key.labels)]
    period_ms = _find_period(key)
    if not _allows_period(tenant, period_ms):
        broken.append(f"rotates only every {_in_words(period_ms)}" if period_ms else "does not rotate")
    return broken


def _creates_key(state: State, command: c.CreateKey | c.ImportKey) -> bool:
    """If the name is taken, the command's own rule must say so: Vault's API takes that refusal for a success."""
    mode = command.when_present if isinstance(command, c.ImportKey) else c.WhenPresent.REFUSE
    return mode is c.WhenPresent.REPLACE or (
        mode is not c.WhenPresent.APPEND and not state.is_taken(command.key_id)
    )


def _check_creation(state: State, tenant: TenantRecord, command: c.CreateKey | c.ImportKey) -> None:
    creation = command.key if isinstance(command, c.ImportKey) else command
    if missing := _list_missing(tenant, creation.labels):
        advice = f"give it --label {missing[0]}=VALUE"
        if creation.transit or creation.kmip or creation is not command:
            advice = (
                "Vault's API, KMIP and imports of whole keys set no labels, so create the key with "
                "`qkms keys create`, or lift the rule meanwhile with `qkms tenant update`"
            )
        raise _refuse_labels(tenant, command.key_id, missing, advice)
    period_ms = 0 if _is_object(creation) else creation.rotation_period_ms
    if not _allows_period(tenant, period_ms):
        advice = "give it a shorter rotation period, or none to get that one"
        if not period_ms:
            why = _explain_no_default(state, command, tenant.max_rotation_period_ms or 0)
            advice = f"{why}; use a name outside the tenant, or lift the rule meanwhile with `qkms tenant update`"
        raise _refuse_period(tenant, command.key_id, advice)


def _check_change(tenant: TenantRecord, key: KeyRecord, changes: c.KeyChanges) -> None:
    changed = with_changes(key, changes)
    if dropped := [name for name in _list_missing(tenant, changed.labels) if key.labels.get(name)]:
        raise _refuse_labels(tenant, key.key_id, dropped, "change single labels with --add-label")
    period_ms = _find_period(changed)
    if period_ms != _find_period(key) and not _allows_period(tenant, period_ms):
        raise _refuse_period(tenant, key.key_id, "keep its rotation period, or set one within that limit")


def _explain_no_default(state: State, command: c.CreateKey | c.ImportKey, period_ms: int) -> str:
    """Returns why the cluster must not rotate a new key unasked, or an empty text if it may."""
    creation = command.key if isinstance(command, c.ImportKey) else command
    transit = creation.transit
    if _is_object(creation):
        return "a KMIP object cannot be rotated"
    if creation.algorithm == "SECRET_DATA":
        return "a rotation would replace its secret data by random bytes"
    if transit and transit.imported and not transit.allow_rotation:
        return "it is imported without allow_rotation"
    if transit and transit.moved:
        return "it comes from Vault, which may still rotate it and would use the same version numbers"
    if isinstance(command, c.ImportKey) and 0 < command.versions[-1].create_ms <= state.time_ms - period_ms:
        return "its primary version is older than that, and would be replaced at once"
    return ""


def _is_object(creation: c.CreateKey) -> bool:
    """A fitting name and a label also make a key a KMIP object, as in the first releases."""
    return bool(creation.kmip) or (is_object_id(creation.key_id) and OWNED.items() <= creation.labels.items())


def _find_period(key: KeyRecord) -> int:
    """Returns the key's rotation period, or 0 if the cluster does not follow it."""
    return key.rotation_period_ms if derive_rotation(key) is Rotation.FREE else 0


def _list_missing(tenant: TenantRecord, labels: dict[str, str]) -> list[str]:
    return [name for name in tenant.required_labels or () if not labels.get(name, "").strip()]


def _allows_period(tenant: TenantRecord, period_ms: int) -> bool:
    return not tenant.max_rotation_period_ms or 0 < period_ms <= tenant.max_rotation_period_ms


def _refuse_labels(tenant: TenantRecord, key_id: str, missing: list[str], advice: str) -> Refusal:
    return Refusal(
        "INVALID_FIELD",
        f"keys/{key_id} would lack the label {' and '.join(missing)}, which tenants/{tenant.tenant_id} requires; "
        f"{advice}",
        tenant=tenant.tenant_id,
    )


def _refuse_period(tenant: TenantRecord, key_id: str, advice: str) -> Refusal:
    return Refusal(
        "INVALID_FIELD",
        f"keys/{key_id} would not rotate at least every {_in_words(tenant.max_rotation_period_ms or 0)}, which "
        f"tenants/{tenant.tenant_id} requires; {advice}",
        tenant=tenant.tenant_id,
    )


def _in_words(period_ms: int) -> str:
    return describe_duration(period_ms / 1000)
