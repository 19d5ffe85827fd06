"""A tenant's rules for its keys: the longest rotation period, and the labels that each key must have.

Every protocol creates and changes keys through the commands that are checked here, so none can evade the rules.
A protocol that cannot meet a rule is refused: Vault's API and KMIP set no labels, and a KMIP object never rotates.
A new key must name its period, because a rotation that nobody has asked for would replace a shared secret.

A key may be older than a rule. It then stays usable, and any change passes that breaks no rule anew, so that the
key can still be protected, and be corrected step by step. Recovering a deleted or lost key passes too, because its
data may depend on that. `list_broken_rules` tells which rules such a key breaks.
"""

from qkms.durations import describe_duration
from qkms.key_ids import is_object_id, tenant_of
from qkms_node.ledger import commands as c
from qkms_node.ledger.access.records import TenantRecord
from qkms_node.ledger.keys.protection import Rotation, derive_rotation
from qkms_node.ledger.keys.records import KeyRecord
from qkms_node.ledger.keys.rules import with_changes
from qkms_node.ledger.kmip.labels import OWNED
from qkms_node.ledger.state import Refusal, State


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
        _check_creation(tenant, command)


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


def _check_creation(tenant: TenantRecord, command: c.CreateKey | c.ImportKey) -> None:
    creation = command.key if isinstance(command, c.ImportKey) else command
    if missing := _list_missing(tenant, creation.labels):
        advice = f"give it --label {missing[0]}=VALUE"
        if creation.transit or creation.kmip or creation is not command:
            advice = (
                "Vault's API, KMIP and imports of whole keys set no labels, so create the key with "
                "`qkms keys create`, or lift the rule meanwhile with `qkms tenant update`"
            )
        raise _refuse_labels(tenant, command.key_id, missing, advice)
    if not _allows_period(tenant, 0 if is_object(creation) else creation.rotation_period_ms):
        advice = (
            "give it a rotation period within that limit. "
            "If it cannot or must not rotate, such as a partner's secret or a KMIP object, use a name outside the "
            "tenant, or lift the rule meanwhile with `qkms tenant update --max-rotation-period 0`"
        )
        raise _refuse_period(tenant, command.key_id, advice)


def _check_change(tenant: TenantRecord, key: KeyRecord, changes: c.KeyChanges) -> None:
    changed = with_changes(key, changes)
    if dropped := [name for name in _list_missing(tenant, changed.labels) if key.labels.get(name)]:
        raise _refuse_labels(tenant, key.key_id, dropped, "change single labels with --add-label")
    period_ms = _find_period(changed)
    if period_ms != _find_period(key) and not _allows_period(tenant, period_ms):
        raise _refuse_period(tenant, key.key_id, "keep its rotation period, or set one within that limit")


def is_object(creation: c.CreateKey) -> bool:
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
