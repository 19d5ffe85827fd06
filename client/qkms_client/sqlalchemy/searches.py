"""Tests a column before its first search or unique write, which both overlook a row with another index.

After a table is renamed, or a filled column gets an `index_key`, no stored index matches any more. One stored
row shows that. It is a sample: only `reencrypt` reads every row.
"""

from typing import Any
from weakref import WeakKeyDictionary

import sqlalchemy as sa

from qkms_client.sqlalchemy.cells import Cells, is_cell
from qkms_client.sqlalchemy.stored import BINARY, Unconverted, fetch_beside, find_execution

_SAMPLE_ROWS = 8
"""The first cell among these counts, or one without an index.
A stray plaintext must not stop every search, so only a majority does."""

_PASSED: WeakKeyDictionary[sa.Dialect, set[object]] = WeakKeyDictionary()
"""The columns that have passed, for each engine, which has a dialect of its own."""


def require_searchable(cells: Cells, searched: Any) -> None:
    """Raises CiphertextRejected, each time until `reencrypt` has run, if the sample would not be found."""
    if (execution := find_execution()) is None:
        return
    passed = _PASSED.setdefault(execution.dialect, set())
    schemas = execution.execution_options.get("schema_translate_map") or {}
    for column in searched.base_columns:
        table = getattr(column, "table", None)
        # The guard refuses a union with another column.
        if not isinstance(table, sa.Table) or getattr(column.type, "name", None) != cells.name:
            continue
        place = schemas.get(table.schema, table.schema), table.name, column.name, cells.name, cells.index_key
        if place in passed:
            continue
        stored = sa.type_coerce(table.c[column.key], Unconverted())
        rows = fetch_beside(execution, sa.select(stored).where(stored.is_not(None)).limit(_SAMPLE_ROWS))
        sample = [bytes(value) for (value,) in rows if isinstance(value, BINARY) and is_cell(bytes(value))]
        if rows:
            cells.require_found(min(sample, key=cells.has_index) if 2 * len(sample) >= len(rows) else b"")
        passed.add(place)
