"""Prints results as text or JSON, and refuses secrets.

JSON: one object or array per result; times in RFC 3339, durations in seconds,
enumerations by name, bytes in hexadecimal.
"""

import dataclasses
import json
import re
import textwrap
from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime, timedelta
from enum import Enum
from itertools import islice
from typing import Any

import click

from qkms.cli.colours import Marked, Tone, get_tone, paint, print_painted
from qkms.cli.tables import (
    UNKNOWN,
    format_long_table,
    format_table,
    is_terminal,
    list_omitted,
    measure_columns,
    measure_terminal,
    wrap_value,
)
from qkms.cli.times import format_for_stdout
from qkms.printable import escape_controls
from qkms_client.cli.printing.tones import STATE_COLUMNS, find_tone

_COMMAND = re.compile(r"(`[^`]+`\S*|\b(?:sudo|kubectl|qkms|qkms-node) .*?(?:[.,;](?= )|(?= \(docs/)|$))")

type Json = "dict[str, Json] | list[Json] | str | int | float | bool | None"

_OMITTED = frozenset({"header"})
_BATCH = 100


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


def print_json_array(values: Iterable[Any]) -> None:
    """Prints the same as `print_json` of a list, but holds only a few values at a time.

    If `values` raises, the array stays open, so that no parser takes a part for the whole.
    """
    remaining = iter(values)
    separator = "["
    while batch := list(islice(remaining, _BATCH)):
        click.echo(separator + json.dumps(plain(batch), ensure_ascii=False)[1:-1], nl=False)
        separator = ", "
    click.echo("[]" if separator == "[" else "]")


def print_lines(*lines: str, err: bool = False) -> None:
    """Prints each argument as exactly one line, on stdout or on stderr."""
    click.echo("\n".join(map(escape_controls, lines)), err=err)


def print_wrapped(*lines: str, is_rated: bool = False) -> None:
    """Prints lines, which a terminal gets wrapped. A rated line begins with a verdict or severity, in colour."""
    for line in map(escape_controls, lines):
        text = "\n".join(_wrap(line, measure_terminal())) if is_terminal() else line
        if is_rated:
            text = re.sub(r"^\w+", lambda word: paint(word[0], find_tone(word[0])), text)
        print_painted(text)


def _wrap(line: str, width: int) -> list[str]:
    """Wraps a line, but never within a command, so that the command can be pasted."""
    glue = "\0"  # an escaped line cannot contain it
    glued = _COMMAND.sub(lambda command: command[0].replace(" ", glue), line)
    lines = textwrap.wrap(glued, width, subsequent_indent="    ", break_long_words=False, break_on_hyphens=False)
    return [each.replace(glue, " ") for each in lines]


def print_record(fields: Mapping[str, object], *, as_json: bool, err: bool = False) -> None:
    """Prints one JSON object, or a `name: value` line for each field."""
    if as_json:
        print_json(fields, err=err)
    else:
        print_lines(*(f"{name}: {value}" for name, value in fields.items()), err=err)


def warn(message: str) -> None:
    """Prints a warning on stderr."""
    print_painted(f"qkms: {paint('warning', Tone.WARNING, err=True)}: {escape_controls(message)}", err=True)


def deleted(as_json: bool, name: str) -> None:
    """Reports that a record was deleted."""
    if as_json:
        print_json({"deleted": name})
    else:
        click.echo(f"{name} deleted")


def table(columns: Sequence[str], rows: Iterable[Sequence[object]]) -> str:
    """Formats a table without colours, as a part of a longer text. See `print_table`."""
    return format_table([[column.upper() for column in columns], *(list(map(_cell, row)) for row in rows)])


def print_table(
    columns: Sequence[str], rows: Iterable[Sequence[object]], optional: Sequence[str] = ()
) -> list[str]:
    """Prints a table with headings in capitals, `-` for unknown values, and abnormal states in colour.

    A terminal gets as many of the `optional` columns as fit, so name the most important one first. Any other
    column that does not fit follows below its row, as `NAME: value`. Returns the headings that were left out.
    """
    lines: list[Sequence[str]] = [[column.upper() for column in columns]]
    lines += [[_mark_cell(*pair) for pair in zip(columns, row, strict=True)] for row in rows]
    headings = [column.upper() for column in optional]
    print_painted(format_table(lines, headings))
    return list_omitted(lines, headings)


def print_long_table(columns: Sequence[str], rows: Iterable[Sequence[object]]) -> None:
    """Prints a table like `print_table`, but holds only a few rows at a time for a pipe."""
    cells = ([_mark_cell(*pair) for pair in zip(columns, row, strict=True)] for row in rows)
    for text in format_long_table([column.upper() for column in columns], cells):
        print_painted(text)


def print_fields(fields: Iterable[tuple[str, object]]) -> None:
    """Prints one field per line, with the values aligned and wrapped within the terminal's width."""
    lines = [(f"{escape_controls(name)}:", _mark_cell(name, value)) for name, value in fields]
    indent = measure_columns(lines)[0] + 2
    for name, value in lines:
        for line in wrap_value(value, name.ljust(indent), measure_terminal()):
            print_painted(paint(line, value.tone))


def _mark_cell(column: str, value: object) -> Marked:
    text = _cell(value)
    return Marked(text, get_tone(value) or (find_tone(text) if column.lower() in STATE_COLUMNS else None))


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
