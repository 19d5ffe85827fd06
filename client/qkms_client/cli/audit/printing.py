"""Prints the records of `qkms audit query` as they arrive, so that a listing of any length fits in memory."""

import json
import sys

import click

from qkms.cli.tables import is_terminal
from qkms.plurals import count_of
from qkms_client.cli.audit.reading import MAX_DAMAGE, format_json
from qkms_client.cli.printing.output import print_table, table
from qkms_client.types.access import AuditRecord

COLUMNS = ("number", "time", "principal", "method", "resource", "code", "decided by")
DETAILS = ("listener", "credential", "tls_group", "subject", "metadata", "address", "versions", "detail")
"""Add new ones at the end, because scripts count columns."""
ROWS_AT_ONCE = 5_000
MAX_DETAIL = 300
"""The table cuts the arguments of a mutation to this many characters."""


class RecordPrinter:
    """Prints JSON lines or a table. Pass `add` to the search, and then call `finish`.

    A short table has no column for a detail that no record has. A long one is printed in parts, with every column.
    """

    def __init__(self, *, as_json: bool, names_nodes: bool) -> None:
        self.last_number = 0
        self.damage: list[str] = []
        """Describes the first damaged records."""
        self._as_json = as_json
        self._details = (*DETAILS, "node") if names_nodes else DETAILS
        self._rows: list[tuple[object, ...]] = []
        self._has_begun = False

    def add(self, record: AuditRecord) -> None:
        """Prints a record, or keeps it for the next part of the table."""
        self.last_number = record.number
        if record.damage and len(self.damage) < MAX_DAMAGE:
            self.damage.append(f"{record.damage}, at {record.node}")
        if self._as_json:
            sys.stdout.write(format_json(record).decode("ascii", "replace") + "\n")
            return
        if len(self._rows) == ROWS_AT_ONCE:
            self._print_part()
        self._rows.append((*_build_row(record), *(_read_detail(record, name) for name in self._details)))

    def finish(self) -> None:
        """Prints what is left."""
        if self._has_begun:
            self._print_part()
        elif not self._as_json:
            headings = self._list_headings()
            kept = [
                index
                for index, heading in enumerate(headings)
                if heading in (*COLUMNS, "node") or any(row[index] for row in self._rows)
            ]
            print_table(
                [headings[index] for index in kept], ([row[index] for index in kept] for row in self._rows)
            )
        sys.stdout.flush()

    def _print_part(self) -> None:
        text = table(self._list_headings(), self._rows)
        click.echo(text.partition("\n")[2] if self._has_begun else text)
        self._has_begun = True
        self._rows = []

    def _list_headings(self) -> list[str]:
        return [*COLUMNS, *(name.replace("_", " ") for name in self._details)]


def _read_detail(record: AuditRecord, name: str) -> str:
    if name == "metadata":
        return " ".join(f"{field}={value}" for field, value in sorted(record.metadata.items()))
    if name == "versions":  # the column RESOURCE has their key
        return ",".join(
            each.removeprefix(f"{record.resource.split('/versions/')[0]}/versions/") for each in record.versions
        )
    if name == "detail":
        return _format_arguments(record) if b'"detail":' in record.line else ""
    return str(getattr(record, name))


def _format_arguments(record: AuditRecord) -> str:
    """Returns what a mutation has changed, without the ids that its resource already shows."""
    detail = dict(record.detail)
    changes = detail.pop("changes", {})
    if record.method == "update_key" and not changes:
        return "not recorded"  # releases before 0.13.0 left out labels
    resource_id = record.resource.partition("/")[2].partition("/versions/")[0]
    shown = {name: value for name, value in detail.items() if not (name.endswith("_id") and value == resource_id)}
    pairs = (changes | shown).items()
    text = " ".join(
        f"{name}={json.dumps(value, separators=(',', ':'), ensure_ascii=False)}" for name, value in pairs
    )
    return text if len(text) <= MAX_DETAIL else f"{text[:MAX_DETAIL]}... (see --json)"


def _build_row(record: AuditRecord) -> tuple[object, ...]:
    last = record.decisions[-1] if record.decisions else None
    decided = None if last is None else (last.rule or "no rule")
    code = record.code
    if record.count:
        code += (
            f", {count_of(record.count, 'time')}" if is_terminal() else f", {record.count} times"
        )  # for scripts
    return record.number or "damaged", record.time, record.principal, record.method, record.resource, code, decided
