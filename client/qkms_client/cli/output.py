"""Prints results as text or JSON, and refuses secrets.

JSON: one object or array per result; times in RFC 3339, durations in seconds,
enumerations by name, bytes in hexadecimal.
"""

import dataclasses
import json
import textwrap
from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime, timedelta
from enum import Enum
from itertools import zip_longest
from typing import Any, TypeAlias

import click

from qkms.cli.tables import UNKNOWN, WIDTH, align, format_table, measure_columns, wrap_value
from qkms.cli.times import format_for_stdout
from qkms.printable import escape_controls

Json: TypeAlias = "dict[str, Json] | list[Json] | str | int | float | bool | None"

_OMITTED = frozenset({"header"})


def plain(value: Any) -> Json:
    """Converts a record of `types` to JSON values. Raises TypeError for anything else, such as a secret result."""
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        return plain_fields(value)
    match value:
        case None | bool() | str():
            return value
        case Enum():
            return value.name
        case int() | float():
            return value
        case datetime():
            return value.isoformat()
        case timedelta():
            return value.total_seconds()
        case bytes():
            return value.hex()
        case Mapping():
            return {str(name): plain(content) for name, content in value.items()}
        case Sequence():
            return [plain(item) for item in value]
    raise TypeError(f"a {type(value).__name__} is not printed")


def plain_fields(record: Any) -> dict[str, Json]:
    """Converts one record to a JSON object. Raises TypeError for a secret result."""
    if not record.__dataclass_params__.repr:
        raise TypeError(f"a {type(record).__name__} holds a secret and is not printed")
    return {f.name: plain(getattr(record, f.name)) for f in dataclasses.fields(record) if f.name not in _OMITTED}


def print_json(value: Any, *, err: bool = False) -> None:
    """Prints one line of JSON on stdout, or on stderr."""
    click.echo(json.dumps(plain(value), ensure_ascii=False), err=err)


def print_lines(*lines: str, err: bool = False) -> None:
    """Prints each argument as exactly one line, on stdout or on stderr."""
    click.echo("\n".join(map(escape_controls, lines)), err=err)


def print_record(fields: Mapping[str, object], *, as_json: bool, err: bool = False) -> None:
    """Prints one JSON object, or a `name: value` line for each field."""
    if as_json:
        print_json(fields, err=err)
    else:
        print_lines(*(f"{name}: {value}" for name, value in fields.items()), err=err)


def warn(message: str) -> None:
    """Prints a warning on stderr."""
    print_lines(f"qkms: warning: {message}", err=True)


def deleted(as_json: bool, name: str) -> None:
    """Reports that a record was deleted."""
    if as_json:
        print_json({"deleted": name})
    else:
        click.echo(f"{name} deleted")


def table(columns: Sequence[str], rows: Iterable[Sequence[object]], width: int = WIDTH) -> str:
    """Formats a table for stdout: headings in capitals, cells left-aligned, `-` for unknown values.

    On a terminal, the last columns that do not fit into `width` follow below their row, as `NAME: value`.
    """
    return format_table(_build_lines(columns, rows), width)


def narrow_table(columns: Sequence[str], rows: Iterable[Sequence[object]], keep: int) -> str:
    """Like `table`, within WIDTH: drops the last columns down to `keep`, and then wraps the widest ones."""
    lines = _build_lines(columns, rows)
    widths = measure_columns(lines)
    while sum(widths) + 2 * (len(widths) - 1) > WIDTH:
        if len(widths) > keep:
            widths.pop()
        else:
            widths[widths.index(max(widths))] -= 1
    wrapped = (map(textwrap.wrap, line, widths) for line in lines)
    return align([part for line in wrapped for part in zip_longest(*line, fillvalue="")])


def field_lines(fields: Iterable[tuple[str, object]]) -> str:
    """Formats one field per line, with the values aligned and wrapped within WIDTH."""
    lines = [(f"{name}:", _cell(value)) for name, value in fields]
    indent = measure_columns(lines)[0] + 2
    return "\n".join(part for name, value in lines for part in wrap_value(value, name.ljust(indent)))


def _build_lines(columns: Sequence[str], rows: Iterable[Sequence[object]]) -> list[list[str]]:
    return [[column.upper() for column in columns], *([_cell(value) for value in row] for row in rows)]


def _cell(value: object) -> str:
    match value:
        case None | "":
            return UNKNOWN
        case datetime():
            return format_for_stdout(value)
        case timedelta():
            return f"{value.total_seconds():g} s"
        case float():
            return f"{value:.4g}"
    return escape_controls(str(value))
