"""Moves the values of a column to the primary versions of its keys, while the service keeps running."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any

import sqlalchemy as sa
from sqlalchemy.exc import IntegrityError
from sqlalchemy.sql import ColumnExpressionArgument

from qkms_client.errors import QkmsError
from qkms_client.sqlalchemy.columns import EncryptedType, Stored

PAGE_ROWS = 256
MAX_FAILURES = 1_000

RowKey = tuple[Any, ...]


@dataclass(frozen=True)
class Reencryption:
    """The result of `reencrypt`.

    `remaining`: values that a second scan still found under another version. `failed`: by primary key, why a
    value could not be rewritten; at most 1,000.
    """

    rewritten: int
    remaining: int
    failed: dict[RowKey, str]


def reencrypt(engine: sa.Engine, column: ColumnExpressionArgument[Any]) -> Reencryption:
    """Encrypts and indexes every value of a column again that is not under the primary versions of its keys.

    Each row is a transaction of its own, which changes nothing if the value has changed since it was read. So it
    neither overwrites nor deadlocks with other writers, and you can interrupt it and run it again. Raises
    ValueError for a column that is not encrypted, or whose table has no primary key.
    """
    bases = getattr(getattr(column, "expression", None), "base_columns", ())
    found: Any = next(iter(bases)) if len(bases) == 1 else None
    if not isinstance(found, sa.Column) or not isinstance(found.type, EncryptedType):
        raise ValueError("column must be an encrypted column of a table, such as User.email")
    target = found.table.c[found.key]  # without the ORM's annotations
    if not target.table.primary_key:
        raise ValueError(f"{target.table.fullname} needs a primary key to be re-encrypted")
    cells = found.type._get_cells()
    rewritten, failed = 0, dict[RowKey, str]()
    with engine.connect() as connection:
        for page in _scan(connection, target, cells.build_current_test()):
            for (key, old), new in zip(page.items(), cells.reencrypt(page.values()), strict=True):
                problem = str(new) if isinstance(new, QkmsError) else ""
                try:
                    rewritten += 0 if isinstance(new, QkmsError) else _replace(connection, target, key, old, new)
                except IntegrityError:
                    problem = "violates a constraint: another row may have the same value under a unique index"
                if problem and len(failed) < MAX_FAILURES:
                    failed[key] = problem
        remaining = sum(map(len, _scan(connection, target, cells.build_current_test())))
    return Reencryption(rewritten, remaining, failed)


def _scan(
    connection: sa.Connection, column: sa.Column[Any], is_current: Callable[[bytes], bool]
) -> Iterator[dict[RowKey, bytes]]:
    """Yields the cells that are not current, page by page, and holds no transaction in between."""
    keys = list(column.table.primary_key)
    query = first = sa.select(sa.type_coerce(column, Stored()), *keys).order_by(*keys).limit(PAGE_ROWS)
    while True:
        with connection.begin():
            rows = connection.execute(query).all()
        cells = {tuple(row[1:]): bytes(row[0]) for row in rows if row[0] is not None}
        if page := {key: cell for key, cell in cells.items() if not is_current(cell)}:
            yield page
        if len(rows) < PAGE_ROWS:
            return
        query = first.where(sa.tuple_(*keys) > tuple(rows[-1][1:]))


def _replace(connection: sa.Connection, column: sa.Column[Any], key: RowKey, old: bytes, new: bytes) -> int:
    """Returns 1 if the cell was still `old`, else 0."""
    table = column.table
    unchanged: dict[Any, Any] = {each: each for each in table.c if each.onupdate is not None}  # such as updated_at
    statement = (
        sa.update(table)
        .where(*(each == part for each, part in zip(table.primary_key, key, strict=True)))
        .where(sa.type_coerce(column, Stored()) == old)
        .values(unchanged | {column: sa.literal(new, Stored())})
    )
    with connection.begin():
        return connection.execute(statement).rowcount
