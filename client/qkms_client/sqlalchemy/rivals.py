"""Finds the rows that hold a value under another version of the index key than a write would use.

A query misses a row that is not committed yet, and its transaction may have written it before the rotation. So
each database is also made to wait for such rows:

- SQLite has one writer at a time, so the write lock is taken before the query.
- MySQL's locking reads wait for uncommitted rows.
- PostgreSQL waits only in a unique index. So the statement is rehearsed under each older version, and rolled back.
  That also finds the rows that a snapshot or row-level security hides.
"""

from collections.abc import Sequence
from itertools import batched
from typing import Any
from uuid import UUID

import sqlalchemy as sa
from sqlalchemy.exc import DBAPIError, IntegrityError

from qkms_client.sqlalchemy.stored import Stored, cut_index, fetch_beside, find_local

REHEARSAL = "_qkms_rehearsal"
"""The execution option of a rehearsal: the indexes that are chosen for it, as in `writes.choose_index`."""

_IN_QUERY = 256
"""The number of indexes in one query, and the most values of another column that it names."""

Unique = tuple[sa.Column[Any], sa.Index]
"""An encrypted column, and a unique index that includes it."""


def fetch_held(execution: Any, uniques: Sequence[Unique], choices: Sequence[Sequence[bytes]]) -> set[bytes]:
    """Returns the indexes that rows have. `choices` has those of each value, the newest first."""
    older = {index for indexes in choices for index in indexes[1:]}
    held = set[bytes]()
    for column, unique in uniques:
        if execution.dialect.name == "sqlite":
            fetch_beside(execution, column.table.delete().where(sa.false()))
        rivals = _select_rivals(execution, column, unique)
        for sought in batched((index for indexes in choices for index in indexes), _IN_QUERY, strict=False):
            held |= _fetch_visible(execution, column, rivals.where(_match(execution, column, sought)), older)
        if execution.dialect.name in ("mysql", "mariadb"):
            # Only shared locks, and only under older versions: a lock on a gap holds back new values.
            unseen = (index for indexes in choices if held.isdisjoint(indexes) for index in indexes[1:])
            for sought in batched(list(unseen), _IN_QUERY, strict=False):
                locking = rivals.where(_match(execution, column, sought)).with_for_update(read=True)
                held |= {bytes(index) for index, *_ in fetch_beside(execution, locking)}
    return held


def rehearse(execution: Any, indexes: dict[int, dict[bytes, bytes]]) -> None:
    """Runs the present statement on PostgreSQL with other indexes, and rolls it back. Raises its errors."""
    connection = execution.root_connection
    parameters = find_local("parameters") or None
    options = {**execution.execution_options, REHEARSAL: indexes}
    try:
        connection.exec_driver_sql("SAVEPOINT qkms_rehearsal")
        endings = ["ROLLBACK TO qkms_rehearsal", "RELEASE qkms_rehearsal"]
    except DBAPIError:  # Under autocommit, there is no transaction.
        connection.exec_driver_sql("BEGIN")
        endings = ["ROLLBACK"]
    try:
        connection.execute(execution.invoked_statement, parameters, execution_options=options).close()
    except IntegrityError:
        # Under an older version, an upsert misses the row that it would update. It only had to wait.
        if getattr(execution.compiled.statement, "_post_values_clause", None) is None:
            raise
    finally:
        for ending in endings if not connection.invalidated else ():
            connection.exec_driver_sql(ending)


def _select_rivals(execution: Any, column: sa.Column[Any], unique: sa.Index) -> Any:
    """Selects the index and primary key of the rows that can conflict, so that the database can use `unique`.

    For an index on the tenant and the address, these are the rows of the tenants that the statement writes.
    """
    query: Any = sa.select(cut_index(column), *column.table.primary_key)
    if (where := unique.dialect_kwargs.get(f"{execution.dialect.name}_where", None)) is not None:
        query = query.where(sa.text(f"({where})") if isinstance(where, str) else where.self_group())
    for other in unique.expressions:
        if isinstance(other, sa.Column) and (given := _list_assigned(execution, other)):
            query = query.where(other.in_(given))
    return query


def _list_assigned(execution: Any, column: sa.Column[Any]) -> list[Any]:
    """Returns the values that the statement assigns to a column, or none unless it gives one for every row."""
    bind = execution.compiled.binds.get(column.key)
    if not (execution.is_crud and bind is not None and bind._is_crud):
        return []
    given = [row.get(column.key) for row in execution.compiled_parameters]
    if not all(isinstance(each, int | str | bytes | UUID) for each in given):
        return []
    distinct = list(dict.fromkeys(given))
    return distinct if len(distinct) <= _IN_QUERY else []


def _match(execution: Any, column: sa.Column[Any], sought: Sequence[bytes]) -> sa.ColumnElement[bool]:
    if getattr(execution.dialect, "is_mariadb", False):  # It uses its index on the prefix only for a range.
        cell = sa.type_coerce(column, Stored())
        return sa.or_(*(cell.between(index, index + b"\xff") for index in sought))
    return cut_index(column).in_(sought)


def _fetch_visible(execution: Any, column: sa.Column[Any], query: sa.Select[Any], older: set[bytes]) -> set[bytes]:
    """Returns the indexes of the rows that a query finds."""
    keys = {bytes(index): tuple(key) for index, *key in fetch_beside(execution, query)}
    outdated = {index: key for index, key in keys.items() if index in older and key}
    if not outdated or execution.dialect.name == "sqlite":
        return set(keys)
    # `reencrypt` may be moving these rows, or may have since this transaction's snapshot. A lock returns their
    # present index, and keeps it. Locking the first query would make MySQL lock gaps, and so deadlock new values.
    primary_key = column.table.primary_key
    locking = sa.select(cut_index(column)).where(sa.tuple_(*primary_key).in_(outdated.values()))
    rows = fetch_beside(execution, locking.order_by(*primary_key).with_for_update(key_share=True))
    return set(keys).difference(outdated).union(bytes(index) for (index,) in rows)
