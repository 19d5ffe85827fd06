"""Event listeners that bind encrypted columns to their names, and refuse what would go wrong silently.

A type sees only its own operators. Ordering, functions, constraints and assigned SQL expressions pass it by.
"""

import copy
from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Any

import sqlalchemy as sa
from sqlalchemy import event
from sqlalchemy.engine import ExceptionContext
from sqlalchemy.exc import ArgumentError, InvalidRequestError
from sqlalchemy.schema import ColumnCollectionConstraint
from sqlalchemy.sql import functions, operators, visitors
from sqlalchemy.sql.dml import ValuesBase

from qkms_client.errors import QkmsError
from qkms_client.sqlalchemy.columns import EncryptedType, Stored, blind_index, refuse_use

_UNIQUE = "qkms_unique"
"""In `Column.info` while a column joins its table, if it needs an index: whether that is unique."""


@event.listens_for(sa.Column, "before_parent_attach")
def _bind_column(column: sa.Column[Any], table: sa.Table) -> None:
    if not isinstance(column.type, EncryptedType):
        inner = column.type
        while isinstance(inner, sa.TypeDecorator):
            if isinstance(inner := inner.impl_instance, EncryptedType):
                raise ArgumentError(
                    f"{table.fullname}.{column.name}: an encrypted type cannot be the impl of another, which "
                    "would evade its checks; convert the value in a property of the model"
                )
        return
    column.type = kind = column.type._bind(f"{table.fullname}.{column.name}")
    vars(column).pop("comparator", None)  # memoized with the former type
    if column.primary_key or column.foreign_keys:
        raise ArgumentError(f"{kind.name} is encrypted, and cannot be a primary or foreign key")
    if column.server_default is not None or column.server_onupdate is not None:
        raise ArgumentError(f"{kind.name} is encrypted: the database cannot compute its value; use default=")
    if any(each is not None and each.is_clause_element for each in (column.default, column.onupdate)):
        raise ArgumentError(f"{kind.name} is encrypted: its default must be a Python value or function")
    if column.index or column.unique:
        if not kind.index_key:
            raise ArgumentError(f"{kind.name} is encrypted: index=True and unique=True need an index_key")
        column.info[_UNIQUE] = bool(column.unique)
        column.index = column.unique = None


@event.listens_for(sa.Column, "after_parent_attach")
def _index_column(column: sa.Column[Any], table: sa.Table) -> None:
    if isinstance(column.type, EncryptedType) and _UNIQUE in column.info:
        name = sa.schema.conv(f"ix_{table.name}_{column.name}")  # shortened if it is too long
        sa.Index(name, blind_index(column), unique=column.info.pop(_UNIQUE))


@event.listens_for(sa.Index, "after_parent_attach")
@event.listens_for(sa.UniqueConstraint, "after_parent_attach")
@event.listens_for(sa.PrimaryKeyConstraint, "after_parent_attach")
@event.listens_for(sa.ForeignKeyConstraint, "after_parent_attach")
def _check_constraint(item: sa.Index | ColumnCollectionConstraint, table: sa.Table) -> None:
    for column in item.expressions if isinstance(item, sa.Index) else item.columns:
        if kind := _find_type(column):
            raise ArgumentError(
                f"{kind.name} is encrypted, and equal values have different ciphertexts; give it an index_key, "
                "and use Index(name, ..., blind_index(column), unique=True)"
            )


@event.listens_for(sa.Engine, "before_cursor_execute")
def _check_statement(connection: Any, cursor: Any, sql: str, parameters: Any, context: Any, many: bool) -> None:
    """Checks each compiled statement once, so a cached one costs nothing."""
    compiled = getattr(context, "compiled", None)
    if compiled is None or context.isddl or getattr(compiled, "_qkms_checked", False):
        return
    for element in visitors.iterate(compiled.statement):
        for operand in _list_operands(element):
            if kind := _find_type(operand):
                raise refuse_use(kind)
        if isinstance(element, ValuesBase):
            _check_assignments(element)
    compiled._qkms_checked = True


@event.listens_for(sa.Engine, "handle_error")
def _hide_parameters(context: ExceptionContext) -> BaseException | None:
    """An error before the execution would quote the parameters, which are not encrypted yet."""
    if context.execution_context is not None or context.sqlalchemy_exception is None:
        return None
    context.sqlalchemy_exception.params = None
    # As when decrypting, so that one handler serves both. A copy, since the original becomes its cause.
    error = context.original_exception
    return copy.copy(error) if isinstance(error, QkmsError) else None


def _find_type(element: Any) -> EncryptedType[Any] | None:
    kind = getattr(element, "type", None)
    return kind if isinstance(kind, EncryptedType) else None


def _list_operands(element: Any) -> Iterable[Any]:
    """Returns the expressions whose content the database would interpret."""
    match element:
        case sa.BinaryExpression() if not isinstance(element.right, sa.Null):
            return element.left, element.right
        case sa.UnaryExpression() if element.operator is not operators.exists:
            return (element.element,)
        case functions.FunctionElement() if not isinstance(element, functions.count):
            return element.clauses.clauses
        case sa.Tuple():
            return element.clauses
        case sa.Cast() if not isinstance(element.type, sa.LargeBinary):
            return (element.clause,)
        case sa.Case():
            return element.value, element.else_, *(result for _, result in element.whens)
        case sa.Over():
            return [each for part in (element.order_by, element.partition_by) if part is not None for each in part]
        case sa.GenerativeSelect():
            return _list_sorted(element)
    return ()


def _list_sorted(select: Any) -> Iterator[Any]:
    """Yields what a SELECT or UNION orders, groups or deduplicates by."""
    for clause in (*select._order_by_clauses, *select._group_by_clauses, *getattr(select, "_distinct_on", ())):
        for part in (clause, getattr(clause, "element", None)):  # a label, or its name, also inside desc()
            name = getattr(part, "element", None)
            yield select.selected_columns.get(name) if isinstance(name, str) else part
    distinct_on = getattr(select, "_distinct_on", ()) or getattr(select, "_pre_columns_clause", None) is not None
    distinct = getattr(select, "_distinct", False) and not distinct_on
    if distinct and not any(getattr(column, "primary_key", False) for column in select.selected_columns):
        yield from select.selected_columns


def _check_assignments(statement: Any) -> None:
    """Refuses SQL expressions that would store plaintext, or the ciphertext of another column."""
    for target, value in _list_assignments(statement):
        kind = _find_type(statement.table.c.get(target) if isinstance(target, str) else target)
        if hasattr(value, "__clause_element__"):
            value = value.__clause_element__()
        if kind and isinstance(value, sa.ClauseElement) and not _is_assignable(value, kind):
            raise InvalidRequestError(
                f"{kind.name} is encrypted: assign it a Python value, or a bindparam with the column's type, "
                "not an SQL expression or another column"
            )


def _list_assignments(statement: Any) -> Iterator[tuple[Any, Any]]:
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
    upsert = statement._post_values_clause
    for clause in getattr(upsert, "clauses", (upsert,)):
        yield from dict(getattr(clause, "update_values_to_set", ())).items()


def _is_assignable(value: Any, kind: EncryptedType[Any]) -> bool:
    if isinstance(value, sa.BindParameter) and isinstance(value.type, sa.types.NullType | Stored):
        return True
    while isinstance(value, sa.Label | sa.Grouping):
        value = value.element
    if isinstance(value, sa.Null):
        return True
    source = _find_type(value)
    return (
        source is not None
        and isinstance(value, sa.BindParameter | sa.ColumnClause | sa.ScalarSelect)
        and (source.name, source.key, source.index_key) == (kind.name, kind.key, kind.index_key)
    )
