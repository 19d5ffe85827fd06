"""Describes a key in words, for the `qkms` command and the console."""

from datetime import datetime, timedelta

from qkms.durations import describe_duration
from qkms_client.types import Key, KeyDeletion, KeyEncryption, KeyExport, KeyRotation, KeyState, KmipObject

type Facts = dict[str, str | datetime]

_DELETION = {
    KeyDeletion.OPEN: "open: not protected",
    KeyDeletion.GUARDED: "guarded: removing it needs keys.update; old versions can be retired",
    KeyDeletion.LOCKED: "locked: no destruction can be scheduled until `qkms keys update` lifts the protection",
}
_ROTATION = {
    KeyRotation.FREE: "free: the cluster can generate versions",
    KeyRotation.BY_IMPORT: "by import: the cluster generates no versions",
    KeyRotation.FIXED: "fixed: its KMIP client replaces it with ReKey",
}
_EXPORT = {
    KeyExport.NEVER: "never",
    KeyExport.CAN_BE_ENABLED: "can be enabled through Vault's API, with keys.update and keys.export",
    KeyExport.WRAPPED_ONLY: "wrapped only, with keys.export",
    KeyExport.IN_CLEAR: "in clear, with keys.export",
}
_ENCRYPTION = {
    KeyEncryption.RANDOMIZED: "randomized",
    KeyEncryption.DETERMINISTIC: "deterministic: equal plaintexts give equal ciphertexts in Vault's API",
}


def describe_state(key: Key) -> str:
    """The state in one word: that of a KMIP object, unless an operator has disabled or deleted its key."""
    return key.kmip.state.name if key.kmip and key.state is KeyState.ENABLED else key.state.name


def name_quantum_safety(key: Key) -> str:
    """Returns `yes`, `no` or `unknown`."""
    return "unknown" if key.quantum_safe is None else "yes" if key.quantum_safe else "no"


def describe_required_grade(key: Key) -> str:
    """Returns the required grade, or an empty text. For a classical key, it says that only the root has it."""
    if not key.required_grade:
        return ""
    return f"{key.required_grade}{' (root only)' if key.quantum_safe is False else ''}"


def is_fixed(key: Key) -> bool:
    """Whether a key is never rotated, even if it has a schedule from an earlier release."""
    return key.protection is not None and key.protection.rotation is KeyRotation.FIXED


def list_facts(key: Key) -> Facts:
    """What there is to say about a key besides its name and labels, by field. Unset fields are left out."""
    facts: dict[str, object] = {
        "algorithm": key.algorithm,
        "quantum-safe": (key.primary_grade or key.quantum_safe is False) and name_quantum_safety(key),
        "state": describe_state(key),
        "to be erased": key.erase_time,
        "KMIP state": key.kmip and key.state is KeyState.DISABLED and key.kmip.state.name,
        "primary version": key.primary_version or "none",
        "primary since": key.primary_time,
        "newest version": key.version_count != key.primary_version and key.version_count,
        "staged version": key.staged_version,
        **_describe_protection(key),
        **(_describe_object(key.kmip) if key.kmip else {}),
        **_describe_schedule(key),
        "min decrypt version": key.min_decrypt_version,
        "min encrypt version": key.min_encrypt_version,
        "required grade": describe_required_grade(key),
        "prefers QKD": key.prefer_qkd,
        "refuses relays": key.refuse_relays,
        "max QBER": key.max_qber and f"{key.max_qber:.2%}",
        "required context": ", ".join(key.required_context),
        "allows leases": key.allow_leases,
        "allows older versions": key.allow_older_versions,
        "compromised decrypts": key.allow_compromised_decrypt,
        "max staleness": key.max_staleness or "none: every use asks a quorum",
        "breaks tenant's rules": "; ".join(key.broken_rules),
        "created": key.create_time,
        "creator": key.creator,
        "deleted": key.delete_time,
    }
    return {name: _format(value) for name, value in facts.items() if value}


def _describe_protection(key: Key) -> dict[str, object]:
    if key.protection is None:  # from a node before 0.4.0
        return {"deletion protection": key.deletion_protection, "exportable": key.exportable}
    shared = key.partner_id and f"with the partner {key.partner_id}: versions come from its QKD link"
    return {
        "deletion": _DELETION.get(key.protection.deletion),
        "rotation": shared or _ROTATION.get(key.protection.rotation),
        "export": _EXPORT.get(key.protection.export),
        "encryption": _ENCRYPTION.get(key.protection.encryption),
    }


def _describe_schedule(key: Key) -> dict[str, object]:
    if is_fixed(key):
        return {"rotation period": key.rotation_period and f"{_format(key.rotation_period)} (ignored)"}
    return {
        "rotation period": key.rotation_period,
        "next rotation": key.next_rotation_time,
        "lead time": key.lead_time,
    }


def _describe_object(kmip: KmipObject) -> dict[str, object]:
    left = {"bytes": kmip.bytes_left, "messages": kmip.messages_left}
    return {
        "KMIP usage": ", ".join(kmip.usage).lower().replace("_", " ") or "no operation of the cluster",
        "KMIP usage limit": ", ".join(f"{count} {unit} left" for unit, count in left.items() if count is not None),
        "KMIP activation": kmip.activate_time,
        "KMIP process start": kmip.process_start_time,
        "KMIP protect stop": kmip.protect_stop_time,
        "KMIP deactivation": kmip.deactivate_time,
        "KMIP sensitive": kmip.sensitive,
        "KMIP extractable": not kmip.extractable and "no",
    }


def _format(value: object) -> str | datetime:
    """Times stay as they are, because each program shows them in its own time zone."""
    match value:
        case datetime():
            return value
        case timedelta():
            return describe_duration(value.total_seconds())
        case _:
            return "yes" if value is True else str(value)


def name_deletion(deletion: KeyDeletion) -> str:
    """Returns one word for a table. Under the heading "deletion", "open" would read like a pending one."""
    return "allowed" if deletion is KeyDeletion.OPEN else deletion.name.lower()
