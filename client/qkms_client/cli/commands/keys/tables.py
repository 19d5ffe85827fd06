"""Formats keys, versions and events for output."""

from datetime import UTC, datetime

import click

from qkms.durations import describe_duration
from qkms_client.cli.options import Settings
from qkms_client.cli.output import print_json, print_lines, table
from qkms_client.types import Key, KeyEvent, KeyVersion, VersionFormat, VersionState


def show_keys(settings: Settings, keys: list[Key], *, single: bool = False) -> None:
    """Prints keys as a table or JSON."""
    if settings.json:
        print_json(keys[0] if single else keys)
        return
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
    )
    click.echo(table(columns, rows))


def _labels(key: Key) -> str:
    return ",".join(f"{name}={value}" for name, value in sorted(key.labels.items()))


def show_versions(settings: Settings, versions: list[KeyVersion], *, single: bool = False) -> None:
    """Prints versions as a table or JSON."""
    if settings.json:
        print_json(versions[0] if single else versions)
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
    click.echo(table(columns, rows))


def format_qber(qber: float) -> str | None:
    """Formats the QBER of a root epoch as a percentage; None without QKD keys."""
    return "unknown" if qber == 1 else f"{qber:.2%}" if qber else None


def _note(version: KeyVersion) -> str:
    """How many nodes have unwrapped a staged version, why one was aborted, or a format other than native."""
    staging = version.staging
    if staging is not None and version.state is VersionState.PRE_ACTIVATION:
        confirmed = f"confirmed by {len(staging.confirmed)} of {len(staging.voters)}"
        if staging.validate_time is None:
            return confirmed
        after = staging.activate_after_time
        waits = f", waits until {after:%Y-%m-%d %H:%M:%S}" if after and after > datetime.now(UTC) else ""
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
