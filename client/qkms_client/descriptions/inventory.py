"""The inventory of keys: one row for each key, with the same columns in a table and in CSV."""

import csv
import io
import json
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from datetime import datetime, timedelta

from qkms.durations import describe_duration
from qkms.printable import escape_controls
from qkms_client.descriptions.keys import describe_required_grade, name_quantum_safety
from qkms_client.types import Key


def describe_period(period: timedelta | None) -> str | None:
    """Returns a period in words, or None if there is none."""
    return describe_duration(period.total_seconds()) if period else None


def _quote(value: str) -> str:
    """Quotes a label's value that would otherwise read as several labels."""
    return json.dumps(value, ensure_ascii=False) if "," in value else value


COLUMNS: dict[str, Callable[[Key], object]] = {
    "key": lambda key: key.key_id,
    "algorithm": lambda key: key.algorithm,
    "state": lambda key: key.state.name,
    "primary": lambda key: key.primary_version or None,
    "newest": lambda key: key.version_count,
    "created": lambda key: key.create_time,
    "next rotation": lambda key: key.next_rotation_time,
    "required grade": lambda key: describe_required_grade(key) or key.required_grade,
    "prefers QKD": lambda key: "yes" if key.prefer_qkd else None,
    "refuses relays": lambda key: "yes" if key.refuse_relays else None,
    "max QBER": lambda key: f"{key.max_qber:.2%}" if key.max_qber else None,
    "required context": lambda key: ",".join(key.required_context),
    "leases": lambda key: "yes" if key.allow_leases else None,
    "allows older": lambda key: "yes" if key.allow_older_versions else None,
    "lead time": lambda key: describe_period(key.lead_time),
    "staged": lambda key: key.staged_version or None,
    "creator": lambda key: key.creator,
    "labels": lambda key: ",".join(f"{name}={_quote(value)}" for name, value in sorted(key.labels.items())),
    "deletion": lambda key: (key.protection and key.protection.deletion) or None,
    "rotation": lambda key: (key.protection and key.protection.rotation) or None,
    "export": lambda key: (key.protection and key.protection.export) or None,
    "encryption": lambda key: (key.protection and key.protection.encryption) or None,
    "KMIP state": lambda key: key.kmip and key.kmip.state,
    "primary since": lambda key: key.primary_time,
    "rotation period": lambda key: describe_period(key.rotation_period),
    "quantum-safe": name_quantum_safety,
    "broken rules": lambda key: "; ".join(key.broken_rules),
    "primary grade": lambda key: key.primary_grade or None,
    "min decrypt": lambda key: key.min_decrypt_version or None,
    "min encrypt": lambda key: key.min_encrypt_version or None,
    "to be erased": lambda key: key.erase_time,
}
"""How each column is read from a key. Scripts rely on the order, so a new column goes at the end."""

_USERS_TEXT = frozenset({"key", "required context", "creator", "labels", "broken rules"})
_FORMULA_AFTER_SEMICOLON = re.compile(r"""(?<=;)(?=[\s"]*[-=+@])""")


def list_cells(key: Key) -> list[object]:
    """Returns a key's value for each of COLUMNS."""
    return [read(key) for read in COLUMNS.values()]


def format_csv(keys: Iterable[Key], columns: Mapping[str, Callable[[Key], object]] = COLUMNS) -> Iterator[str]:
    """Yields the headings and then one line for each key, without line ends. Times are in UTC."""
    yield _join(columns)
    for key in keys:
        yield _join(_format_cell(column, read(key)) for column, read in columns.items())


def protect_text(text: str) -> str:
    """Returns a user's text in a form that a spreadsheet neither runs as a formula nor converts to a number.

    Text that does not begin with a letter gets an apostrophe in front, so `=1+1` becomes `'=1+1`. In some locales,
    spreadsheets split a line at semicolons, so a formula after a semicolon gets one too.
    """
    text = _FORMULA_AFTER_SEMICOLON.sub("'", escape_controls(text))
    return f"'{text}" if text and not text[0].isalpha() else text


def _format_cell(column: str, value: object) -> str:
    if isinstance(value, datetime):
        return f"{value:%Y-%m-%d %H:%M:%S}"
    text = "" if value is None else str(value)
    return protect_text(text) if column in _USERS_TEXT else text


def _join(cells: Iterable[str]) -> str:
    line = io.StringIO()
    csv.writer(line, lineterminator="").writerow(cells)
    return line.getvalue()
