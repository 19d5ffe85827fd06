"""Checks what INSERT and UPDATE assign to encrypted columns, and where they copy them."""

from collections.abc import Iterator
from itertools import chain
from typing import Any

import sqlalchemy as sa
from sqlalchemy import event
from sqlalchemy.exc import InvalidRequestError
from sqlalchemy.orm import Mapper

from qkms_client.sqlalchemy.columns import EncryptedString, EncryptedType, find_encrypted
from qkms_client.sqlalchemy.stored import Stored

_ATTRIBUTES = "qkms_attributes"
"""This entry of a column's `info` has its names in the ORM, which a statement on the bare table lacks."""


@event.listens_for(Mapper, "after_mapper_constructed")
def _note_attributes(mapper: Mapper[Any], _: type) -> None:
    for name, column in mapper.columns.items():
        if isinstance(column, sa.Column) and name != column.key and find_encrypted(column.type):
            column.info.setdefault(_ATTRIBUTES, []).append(name)


def check_assignments(statement: Any, dialect: sa.Dialect) -> None:
    """Refuses SQL expressions that would store plaintext, or a ciphertext where it cannot be read."""
    _check_upsert_targets(statement, dialect)
    for target, value in list_assignments(statement):
        column = _find_column(statement.table, target)
        kind = _find_type(column, dialect)
        if hasattr(value, "__clause_element__"):
            value = value.__clause_element__()
        if kind and isinstance(value, sa.ClauseElement) and not _is_assignable(value, kind, dialect):
            raise InvalidRequestError(
                f"{kind.name} is encrypted: assign it a Python value, or a bindparam with the column's type, "
                "not an SQL expression or another column"
            )
        source = None if kind or column is None else _find_type(value, dialect)
        if source and not _takes_cells(column, source):
            raise InvalidRequestError(
                f"{source.name} is encrypted: {column.name} would get its ciphertext; copy values through Python"
            )


def _check_upsert_targets(statement: Any, dialect: sa.Dialect) -> None:
    """Refuses a value that an upsert would send as it is, because SQLAlchemy does not recognize its column."""
    table = statement.table
    for target, value in _list_upserted(statement):
        if target in {*table.c.keys(), *table.c}:
            continue
        column = _find_column(table, target)
        kind = _find_type(column, dialect)
        is_sql = isinstance(value, sa.ClauseElement) or hasattr(value, "__clause_element__")
        is_untyped = isinstance(value, sa.BindParameter) and isinstance(value.type, sa.types.NullType)
        if kind and (is_untyped or not is_sql):
            raise InvalidRequestError(
                f"{kind.name} is encrypted: in set_, name it by its key {column.key!r} or by the column itself, "
                "or else its value would not be encrypted"
            )


def _find_column(table: Any, target: Any) -> Any:
    """Returns the column that a target means: by its key, its name in the database, or its mapped attribute."""
    if getattr(target, "table", None) is not None:
        return target
    if isinstance(target, str) and target in table.c:
        return table.c[target]
    name = target if isinstance(target, str) else getattr(target, "name", None) or getattr(target, "text", "")
    name = str(name).strip('"')
    mapper = table._annotations.get("parentmapper")
    found = [each for each in table.c if name in (each.name, each.key)]
    found += [each for each in table.c if each.name.lower() == name.lower()]  # SQLite ignores the case
    found += [mapper.columns[name]] if mapper and name in mapper.columns else []
    found += [each for each in table.c if name in getattr(each, "info", {}).get(_ATTRIBUTES, ())]
    return next(iter(found), None if isinstance(target, str) else target)


def list_assignments(statement: Any) -> Iterator[tuple[Any, Any]]:
    """Yields each target of an INSERT or UPDATE with its value."""
    yield from (statement._values or {}).items()
    yield from getattr(statement, "_ordered_values", None) or ()  # before SQLAlchemy 2.1
    pairs: list[tuple[Any, Any]] = []
    for row in chain.from_iterable(statement._multi_values):
        pairs += row.items() if isinstance(row, dict) else zip(statement.table.c, row, strict=False)
    if statement._select_names:
        pairs += zip(statement._select_names, statement.select.selected_columns, strict=False)
    for target, value in pairs:
        # Here a parameter does not take the type of its column, so it counts as an expression.
        yield target, value.label(None) if isinstance(value, sa.BindParameter) else value
    yield from _list_upserted(statement)


def _list_upserted(statement: Any) -> Iterator[tuple[Any, Any]]:
    upsert = statement._post_values_clause
    for clause in getattr(upsert, "clauses", (upsert,)):
        yield from dict(getattr(clause, "update_values_to_set", ())).items()
        yield from getattr(clause, "update", {}).items()  # MySQL's ON DUPLICATE KEY UPDATE


def _is_assignable(value: Any, kind: EncryptedType[Any], dialect: sa.Dialect) -> bool:
    if isinstance(value, sa.BindParameter) and isinstance(value.type, sa.types.NullType | Stored):
        return True
    while isinstance(value, sa.Label | sa.Grouping):
        value = value.element
    if isinstance(value, sa.Null):
        return True
    source = _find_type(value, dialect)
    return (
        source is not None
        and isinstance(value, sa.BindParameter | sa.ColumnClause | sa.ScalarSelect)
        and (source.name, source.key, source.index_key) == (kind.name, kind.key, kind.index_key)
    )


def _takes_cells(column: Any, source: EncryptedType[Any]) -> bool:
    """Whether the copy can only be meant for the ciphertext, because the column could not take the value."""
    is_binary = isinstance(column.type, sa.LargeBinary)
    return isinstance(column.type, sa.types.NullType) or (is_binary and isinstance(source, EncryptedString))


def _find_type(element: Any, dialect: sa.Dialect) -> EncryptedType[Any] | None:
    return find_encrypted(getattr(element, "type", None), dialect)
