"""Formats keys, versions and events for output. Scripts rely on the tables that a pipe gets, so those stay."""

from collections.abc import Callable, Iterable
from contextlib import suppress
from itertools import chain, islice
from typing import TYPE_CHECKING

import click

from qkms.cli.tables import is_terminal
from qkms.cli.times import format_for_stdout
from qkms_client.cli.options import Settings
from qkms_client.cli.printing.output import (
    plain_fields,
    print_fields,
    print_json,
    print_json_array,
    print_lines,
    print_long_table,
    print_table,
)
from qkms_client.descriptions.inventory import COLUMNS, describe_period, format_csv, list_cells
from qkms_client.descriptions.keys import describe_state, is_fixed, list_facts, name_deletion, name_quantum_safety
from qkms_client.descriptions.versions import write_full_note, write_note
from qkms_client.errors import QkmsError
from qkms_client.types import Key, KeyEvent, KeyVersion

if TYPE_CHECKING:
    from qkms_client.sync.client import Client


def show_key(settings: Settings, key: Key) -> None:
    """Prints one key as JSON, with one field per line on a terminal, or as a table of one row in a pipe."""
    if settings.json:
        print_json(key)
    elif is_terminal():
        labels = [("label", f"{name}={value}") for name, value in sorted(key.labels.items())]
        print_fields([("key", key.key_id), *list_facts(key).items(), *labels])
    else:
        print_table(list(COLUMNS), [list_cells(key)])


def show_changed_key(settings: Settings, client: Client, key: Key) -> None:
    """Prints the result of a change. That lacks what other records say about the key, so it reads those.

    JSON is the result alone, so that a repeated request prints the same even if the key has changed since.
    """
    with suppress(QkmsError):
        now = key if settings.json else client.get_key(key, timeout=client.profile.attempt_timeout_s)
        if now.etag == key.etag:
            key = now
    show_key(settings, key)


def show_keys(
    settings: Settings,
    keys: Iterable[Key],
    *,
    wide: bool = False,
    as_csv: bool = False,
    last_use: Callable[[Key], str] | None = None,
) -> None:
    """Prints keys as JSON, CSV or a table, without holding them all. `last_use` fills a further column."""
    added = {"last use": last_use} if last_use else {}
    if settings.json:
        print_json_array((plain_fields(key) | {"last_use": last_use(key)} for key in keys) if last_use else keys)
    elif as_csv:
        remaining = iter(keys)
        first = list(islice(remaining, 1))  # a refused listing must not look like an empty one
        for line in format_csv(chain(first, remaining), COLUMNS | added):
            click.echo(line)
    elif wide or not is_terminal():
        print_long_table(
            [*COLUMNS, *added], ((*list_cells(key), *(read(key) for read in added.values())) for key in keys)
        )
    else:
        columns = (
            "key",
            "algorithm",
            "state",
            "primary",
            "deletion",
            "rotates",
            "since",
            "period",
            "quantum-safe",
        )
        rows = ((*_summarize(key), *(read(key) for read in added.values())) for key in keys)
        print_table((*columns, *added), rows, optional=("quantum-safe", *columns[3:-1]))


def _summarize(key: Key) -> tuple[object, ...]:
    return (
        key.key_id,
        key.algorithm,
        f"ERASURE ON {key.erase_time.date()}" if key.erase_time else describe_state(key),
        key.primary_version or None,
        key.protection and name_deletion(key.protection.deletion).upper(),
        "never" if is_fixed(key) else key.next_rotation_time and key.next_rotation_time.date(),
        key.primary_time and key.primary_time.date(),
        None if is_fixed(key) else describe_period(key.rotation_period),
        name_quantum_safety(key),
    )


def show_versions(
    settings: Settings, versions: list[KeyVersion], *, single: bool = False, wide: bool = False
) -> None:
    """Prints versions as a table or JSON."""
    if settings.json:
        print_json(versions[0] if single else versions)
        return
    if is_terminal() and not wide:
        short = [
            (v.version, v.state.name, v.grade, v.root_epoch, v.create_time, write_full_note(v, format_for_stdout))
            for v in versions
        ]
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
            write_note(v, format_for_stdout),
        )
        for v in versions
    ]
    columns = ("version", "state", "grade", "root epoch", "relayed", "QBER", "created", "destroyed", "note")
    print_table(columns, rows)


def format_qber(qber: float) -> str | None:
    """Formats the QBER of a root epoch as a percentage; None without QKD keys."""
    return "unknown" if qber == 1 else f"{qber:.2%}" if qber else None


def show_event(settings: Settings, event: KeyEvent) -> None:
    """Prints one event on a line."""
    if settings.json:
        print_json(event)
        return
    time = event.time.isoformat(timespec="milliseconds") if event.time is not None else "-"
    version = f" version {event.version} {event.state.name}" if event.version else ""
    severity = f" {event.severity.name}" if event.severity.value else ""
    print_lines(f"{time} revision {event.revision} {event.type.name} {event.name}{version}{severity}")
