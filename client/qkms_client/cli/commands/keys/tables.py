"""Formats keys, versions and events for output. Scripts rely on the tables that a pipe gets, so those stay."""

from dataclasses import astuple
from datetime import UTC, datetime

from qkms.cli.tables import is_terminal
from qkms.cli.times import format_for_stdout
from qkms.durations import describe_duration
from qkms_client.cli.options import Settings
from qkms_client.cli.output import print_fields, print_json, print_lines, print_table
from qkms_client.descriptions.keys import describe_state, is_fixed, list_facts, name_deletion
from qkms_client.types import Grade, Key, KeyEvent, KeyVersion, VersionFormat, VersionState


def show_keys(settings: Settings, keys: list[Key], *, single: bool = False, wide: bool = False) -> None:
    """Prints keys as JSON or a table; on a terminal, a single key has one field per line."""
    if settings.json:
        print_json(keys[0] if single else keys)
    elif wide or not is_terminal():
        _print_wide(keys, with_protection=wide)
    elif single:
        [key] = keys
        labels = [("label", f"{name}={value}") for name, value in sorted(key.labels.items())]
        print_fields([("key", key.key_id), *list_facts(key).items(), *labels])
    else:
        columns = ("key", "algorithm", "state", "primary", "deletion", "rotates")
        print_table(columns, map(_summarize, keys), optional=columns[3:])


def _summarize(key: Key) -> tuple[object, ...]:
    rotates = "never" if is_fixed(key) else key.next_rotation_time and key.next_rotation_time.date()
    deletion = key.protection and name_deletion(key.protection.deletion).upper()
    return key.key_id, key.algorithm, describe_state(key), key.primary_version or None, deletion, rotates


def _list_protection(key: Key) -> tuple[object, ...]:
    properties = astuple(key.protection) if key.protection else (None,) * 4
    return *(each or None for each in properties), key.kmip and key.kmip.state


def _print_wide(keys: list[Key], *, with_protection: bool) -> None:
    rows = [
        (
            k.key_id,
            k.algorithm,
            k.state.name,
            k.primary_version or None,
            k.version_count,
            k.create_time,
            k.next_rotation_time,
            k.required_grade,
            "yes" if k.prefer_qkd else None,
            "yes" if k.refuse_relays else None,
            f"{k.max_qber:.2%}" if k.max_qber else None,
            ",".join(k.required_context) or None,
            "yes" if k.allow_leases else None,
            "yes" if k.allow_older_versions else None,
            describe_duration(k.lead_time.total_seconds()) if k.lead_time else None,
            k.staged_version or None,
            k.creator,
            _labels(k),
            *(_list_protection(k) if with_protection else ()),
        )
        for k in keys
    ]
    columns = (
        "key",
        "algorithm",
        "state",
        "primary",
        "newest",
        "created",
        "next rotation",
        "required grade",
        "prefers QKD",
        "refuses relays",
        "max QBER",
        "required context",
        "leases",
        "allows older",
        "lead time",
        "staged",
        "creator",
        "labels",
        *(("deletion", "rotation", "export", "encryption", "KMIP state") if with_protection else ()),
    )
    print_table(columns, rows)


def _labels(key: Key) -> str:
    return ",".join(f"{name}={value}" for name, value in sorted(key.labels.items()))


def show_versions(
    settings: Settings, versions: list[KeyVersion], *, single: bool = False, wide: bool = False
) -> None:
    """Prints versions as a table or JSON."""
    if settings.json:
        print_json(versions[0] if single else versions)
        return
    if is_terminal() and not wide:
        short = [(v.version, v.state.name, v.grade, v.root_epoch, v.create_time, _note_all(v)) for v in versions]
        print_table(("version", "state", "grade", "root epoch", "created", "note"), short)
        return
    rows = [
        (
            v.version,
            v.state.name,
            v.grade,
            v.root_epoch,
            "yes" if v.relayed else "no",
            format_qber(v.qber),
            v.create_time,
            v.destroy_time,
            _note(v),
        )
        for v in versions
    ]
    columns = ("version", "state", "grade", "root epoch", "relayed", "QBER", "created", "destroyed", "note")
    print_table(columns, rows)


def format_qber(qber: float) -> str | None:
    """Formats the QBER of a root epoch as a percentage; None without QKD keys."""
    return "unknown" if qber == 1 else f"{qber:.2%}" if qber else None


def _note_all(version: KeyVersion) -> str:
    """The note, with what has its own column in the wide table and must not be missed."""
    verb = "erased" if version.state is VersionState.DESTROYED else "to be erased"
    erased = version.destroy_time and f"{verb} {format_for_stdout(version.destroy_time)}"
    return "; ".join(part for part in (erased, version.relayed and "relayed", _note(version)) if part)


def _note(version: KeyVersion) -> str:
    """Ends with the protection of an imported version, which its grade does not show, and any partner."""
    is_shown = version.grade is Grade.IMPORTED and version.state is not VersionState.DESTROYED
    protection = f"protected by {version.protection_grade}" if is_shown and version.protection_grade else ""
    partner = version.partner
    shared = f"shared with {partner.partner_id}" if partner else ""
    is_current = version.state in (VersionState.PRE_ACTIVATION, VersionState.ACTIVE)
    ticket = f"ticket {partner.ticket}" if partner and is_current else ""
    return "; ".join(filter(None, (_describe_state(version), protection, shared, ticket)))


def _describe_state(version: KeyVersion) -> str:
    """How many nodes have unwrapped a staged version, why one was aborted, or a format other than native."""
    staging = version.staging
    if staging is not None and version.state is VersionState.PRE_ACTIVATION:
        confirmed = f"confirmed by {len(staging.confirmed)} of {len(staging.voters)}"
        if staging.validate_time is None:
            return confirmed
        after = staging.activate_after_time
        waits = f", waits until {format_for_stdout(after)}" if after and after > datetime.now(UTC) else ""
        return f"{confirmed}, validated{waits}"
    if staging is not None and staging.rejected:
        return "; ".join(f"{node}: {why}" for node, why in staging.rejected.items())
    return version.reason or ("Vault's format" if version.format is VersionFormat.VAULT else "")


def show_event(settings: Settings, event: KeyEvent) -> None:
    """Prints one event on a line."""
    if settings.json:
        print_json(event)
        return
    time = event.time.isoformat(timespec="milliseconds") if event.time is not None else "-"
    version = f" version {event.version} {event.state.name}" if event.version else ""
    severity = f" {event.severity.name}" if event.severity.value else ""
    print_lines(f"{time} revision {event.revision} {event.type.name} {event.name}{version}{severity}")
