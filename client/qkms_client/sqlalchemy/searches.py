"""Tests a column before its first search or unique write, which both overlook a row with another index.

After a table is renamed, or a filled column gets an `index_key`, no stored index matches any more. A few stored
rows show that. They are a sample: only `reencrypt` reads every row.
"""

import time
from functools import lru_cache
from math import inf
from typing import Any
from weakref import WeakKeyDictionary

import sqlalchemy as sa
from sqlalchemy.exc import DBAPIError, InvalidRequestError

from qkms_client.errors import PermissionDenied
from qkms_client.sqlalchemy.cells import FIRST_BYTES, Cells
from qkms_client.sqlalchemy.customers import CLEARED
from qkms_client.sqlalchemy.stored import (
    BINARY,
    Stored,
    Unconverted,
    cut_index,
    fetch_beside,
    find_execution,
    find_schema,
    quote_table,
)

WINDOW_ROWS = 500
"""The sample comes from this many rows at each end of the table, so an empty column costs no full scan."""
AGAIN_S = 60.0
"""Time until a sample is tried again that has met `statement_timeout`, that the process may not decrypt, or
that was inconclusive for a write."""

_SAMPLE_ROWS = 8
_CANCELLED = "57014"

_DUE: WeakKeyDictionary[sa.Dialect, dict[object, float]] = WeakKeyDictionary()
"""When each column is tested next, for each engine, which has a dialect of its own."""


def require_searchable(cells: Cells, searched: Any) -> None:
    """Raises CiphertextRejected, each time until `reencrypt` has run, if the sample would not be found."""
    if (execution := find_execution()) is None:
        return
    for column in searched.base_columns:
        table = getattr(column, "table", None)
        # The guard refuses a union with another column.
        if isinstance(table, sa.Table) and getattr(column.type, "name", None) == cells.name:
            _check_once(execution, table.c[column.key], cells)


def require_writable(execution: Any, cells: Cells, column: sa.Column[Any]) -> None:
    """Keeps a process with the wrong profile from writing values of customers that the right one cannot read."""
    _check_once(execution, column, cells, is_write=True)


def _check_once(execution: Any, column: Any, cells: Cells, *, is_write: bool = False) -> None:
    """Takes samples until one settles the question for this engine, schema and cluster."""
    due = _DUE.setdefault(execution.dialect, {})
    table = column.table
    place: tuple[object, ...] = (
        find_schema(execution, table),
        table.name,
        column.name,
        column.type._static_cache_key,
    )
    place += is_write, *cells.identify_cluster()
    if time.monotonic() < due.get(place, -inf):
        return
    try:
        is_blind = is_write and not _may_select(execution, column)
        if is_blind or cells.require_found(_fetch_sample(execution, column), is_write=is_write):
            due[place] = inf
        elif is_write:
            due[place] = time.monotonic() + AGAIN_S
    except PermissionDenied:  # A writer need not decrypt, and each refused call is audited.
        due[place] = time.monotonic() + AGAIN_S
    except DBAPIError as error:
        cause: Any = error.orig  # Each driver keeps the code elsewhere.
        if _CANCELLED in str([getattr(cause, "sqlstate", ""), getattr(cause, "pgcode", ""), cause.args]):
            due[place] = time.monotonic() + AGAIN_S
        raise


def _may_select(execution: Any, column: Any) -> bool:
    """Whether the role may read a sample. It may only insert, and a refused query would end its transaction."""
    if execution.dialect.name != "postgresql":
        return True
    table = column.table
    name = quote_table(execution.dialect, find_schema(execution, table), table.name)
    read = column.name, column.type.customer, *(each.name for each in table.primary_key)
    query = sa.select(*(sa.func.has_column_privilege(name, each, "SELECT") for each in read))
    return all(fetch_beside(execution, query)[0])


def _fetch_sample(execution: Any, column: Any) -> list[bytes]:
    """Returns a few stored values of a column. One that is not binary becomes empty."""
    rows = fetch_beside(execution, _build_sampling(column))
    distinct = dict.fromkeys(bytes(value) if isinstance(value, BINARY) else value for (value,) in rows)
    return [value if isinstance(value, bytes) else b"" for value in distinct]


@lru_cache
def _build_sampling(column: Any) -> sa.Select[Any]:
    """Returns the query for a sample. It is cached, because an inconclusive sample is repeated.

    With a key for each customer, it takes one each of the lowest and the highest ids, and none that is cleared.
    """
    owners = [each.label("owner") for each in column.table.c if each.name == column.type.customer]
    first = sa.select(sa.type_coerce(column, Unconverted()).label("cell"), *owners).limit(WINDOW_ROWS)
    last = first.order_by(*(key.desc() for key in column.table.primary_key))
    windows = [first, last]
    if owners and column.type.index_key:  # Its index finds values even if both ends are NULL or cleared.
        if not _has_index(column):
            raise InvalidRequestError(
                f"{column.type.name} has a key for each customer and an index_key, so it needs a database index "
                "of its own; give the column index=True or unique=True, and create that index"
            )
        index = cut_index(column)
        windows.append(first.where(index >= sa.literal(FIRST_BYTES[0], Stored())).order_by(index))
    rows = sa.union_all(*(each.subquery().select() for each in windows)).subquery()
    query = sa.select(rows.c.cell).where(rows.c.cell.is_not(None)).limit(_SAMPLE_ROWS)
    if owners:
        place = sa.func.row_number().over(partition_by=rows.c.owner).label("place")
        is_kept = sa.func.substr(rows.c.cell, 1, len(CLEARED)) != sa.literal(CLEARED, Stored())
        rows = sa.select(rows, place).where(is_kept).subquery()
        up, down = (sa.func.row_number().over(order_by=each) for each in (rows.c.owner, rows.c.owner.desc()))
        rows = sa.select(rows.c.cell, up.label("up"), down.label("down")).where(rows.c.place == 1).subquery()
        is_at_end = (rows.c.up <= _SAMPLE_ROWS) | (rows.c.down <= _SAMPLE_ROWS)
        query = sa.select(rows.c.cell).where(is_at_end).order_by(rows.c.up)
    return query


def _has_index(column: sa.Column[Any]) -> bool:
    """Whether the model has an index of all rows that begins with the column's blind index."""
    whole = (each for each in column.table.indexes if not any("where" in name for name in each.dialect_kwargs))
    leading: list[Any] = [each.expressions[0] for each in whole]
    return any(map(cut_index(column).compare, leading))
