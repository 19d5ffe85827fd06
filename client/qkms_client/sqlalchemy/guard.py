"""Event listeners that refuse statements that would go wrong silently, and keep plaintext out of errors.

A type sees only its own operators. Ordering, functions and assigned SQL expressions pass it by. The listeners run
for every engine, but leave statements without encrypted columns as they are.
"""

import copy
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain
from traceback import walk_tb
from typing import Any

import sqlalchemy as sa
from sqlalchemy import event
from sqlalchemy.engine import ExceptionContext
from sqlalchemy.exc import InvalidRequestError
from sqlalchemy.sql import functions, operators
from sqlalchemy.sql.compiler import SQLCompiler
from sqlalchemy.sql.dml import ValuesBase
from sqlalchemy.sql.elements import ClauseList, ExpressionClauseList

from qkms_client.errors import QkmsError
from qkms_client.sqlalchemy.columns import EncryptedType, Stored, refuse_use


@event.listens_for(sa.Engine, "before_cursor_execute")
def _check_statement(connection: Any, cursor: Any, sql: str, parameters: Any, context: Any, many: bool) -> None:
    """Checks each compiled statement once, so a cached one costs nothing."""
    compiled = getattr(context, "compiled", None)
    if not isinstance(compiled, SQLCompiler) or getattr(compiled, "_qkms_checked", False):
        return
    expanded = getattr(compiled.compile_state, "statement", None)  # with what mappers and eager loaders add
    options = getattr(compiled.statement, "_with_options", ())
    criteria = (getattr(option, "where_criteria", None) for option in options)  # they reach subqueries too
    elements = list_elements([compiled.statement, expanded, *criteria])
    columns = (column for each in elements if isinstance(each, sa.TableClause) for column in each.columns)
    if any(map(find_type, chain(elements, columns))):
        if kind := find_misuse(elements):
            raise refuse_use(kind)
        for element in elements:
            if isinstance(element, ValuesBase):
                _check_assignments(element)
    vars(compiled)["_qkms_checked"] = True


@event.listens_for(sa.Engine, "handle_error")
def _hide_parameters(context: ExceptionContext) -> BaseException | None:
    """An error before the execution would quote the parameters, which are not encrypted yet."""
    if context.execution_context is not None or context.sqlalchemy_exception is None:
        return None
    error = context.original_exception
    # The event has only the text of the statement, but the frames that raised the error have its compiled form.
    variables = (each for frame, _ in walk_tb(error.__traceback__) for each in frame.f_locals.values())
    binds = next((each.binds.values() for each in variables if issubclass(type(each), SQLCompiler)), ())
    if not any(isinstance(bind.type, EncryptedType | Stored) for bind in binds):
        return None
    context.sqlalchemy_exception.params = None
    # As when decrypting, so that one handler serves both. A copy, since the original becomes its cause.
    return copy.copy(error) if isinstance(error, QkmsError) else None


def list_elements(roots: Iterable[Any]) -> list[Any]:
    """Returns all parts of SQL expressions. Unlike `visitors.iterate`, it visits a shared subquery only once."""
    found: dict[int, Any] = {}
    pending = [root for root in roots if isinstance(root, sa.ClauseElement)]
    while pending:
        if id(element := pending.pop()) not in found:
            found[id(element)] = element
            pending += element.get_children()
    return list(found.values())


def find_type(element: Any) -> EncryptedType[Any] | None:
    """Returns the type of an expression if it is encrypted."""
    kind = getattr(element, "type", None)
    return kind if isinstance(kind, EncryptedType) else None


def find_misuse(elements: Iterable[Any]) -> EncryptedType[Any] | None:
    """Returns the type of an encrypted expression whose ciphertext the database would interpret."""
    operands = chain.from_iterable(map(_list_operands, elements))
    return next(filter(None, map(find_type, operands)), None)


def _list_operands(element: Any) -> Iterable[Any]:
    """Returns the expressions whose content the database would interpret."""
    match element:
        case sa.BinaryExpression() if not isinstance(element.right, sa.Null):
            return element.left, element.right
        case sa.UnaryExpression() if element.operator is not operators.exists:
            return (element.element,)
        case functions.FunctionElement() if not isinstance(element, functions.count):
            return element.clauses.clauses
        case sa.Tuple() | ExpressionClauseList():
            return element.clauses
        case sa.Cast() if not isinstance(element.type, sa.LargeBinary):
            return (element.clause,)
        case sa.Case():
            return element.value, element.else_, *(result for _, result in element.whens)
        case sa.Over():
            return [each for part in (element.order_by, element.partition_by) if part is not None for each in part]
        case sa.GenerativeSelect():
            return _list_compared(element)
    return ()


def _list_compared(select: Any) -> Iterator[Any]:
    """Yields what a SELECT or UNION orders, groups or deduplicates by."""
    distinct_on = getattr(select, "_distinct_on", ())
    yield from _resolve(select, (*select._order_by_clauses, *distinct_on))
    groups = [list(_resolve(select, select._group_by_clauses))]
    if isinstance(select, sa.CompoundSelect):
        groups += [list(each.selected_columns) for each in select.selects if select.keyword.name != "UNION_ALL"]
    elif select._distinct and not distinct_on and getattr(select, "_pre_columns_clause", None) is None:
        groups.append(list(select.selected_columns))
    for group in groups:
        yield from (column for column in group if find_type(column) and not _is_identified(column, group))


def _resolve(select: Any, clauses: Iterable[Any]) -> Iterator[Any]:
    """Yields the expressions of ORDER BY or GROUP BY, also those given as a model, a label or a name."""
    for clause in clauses:
        if isinstance(clause, ClauseList):
            yield from clause
        for part in (clause, getattr(clause, "element", None)):  # also inside desc()
            name = getattr(part, "element", None)
            yield select.selected_columns.get(name) if isinstance(name, str) else part


def _is_identified(column: Any, group: Sequence[Any]) -> bool:
    """Whether `group` has the primary key of the column's table, so that comparing ciphertexts changes nothing."""
    others = [each for each in group if isinstance(each, sa.ColumnElement)]
    for base in column.base_columns:
        keys = list(getattr(getattr(base, "table", None), "primary_key", ()))
        missing = [key for key in keys if not any(each.shares_lineage(key) for each in others)]
        referenced = (foreign.column for each in others for foreign in each.foreign_keys)  # as by a subclass
        if not keys or (missing and not set(missing) <= set(referenced)):
            return False
    return True


def _check_assignments(statement: Any) -> None:
    """Refuses SQL expressions that would store plaintext, or a ciphertext where it cannot be read."""
    for target, value in _list_assignments(statement):
        column = statement.table.c.get(target) if isinstance(target, str) else target
        kind = find_type(column)
        if hasattr(value, "__clause_element__"):
            value = value.__clause_element__()
        if kind and isinstance(value, sa.ClauseElement) and not _is_assignable(value, kind):
            raise InvalidRequestError(
                f"{kind.name} is encrypted: assign it a Python value, or a bindparam with the column's type, "
                "not an SQL expression or another column"
            )
        source = None if kind or column is None else find_type(value)
        if source and not isinstance(column.type, sa.LargeBinary | sa.types.NullType):
            raise InvalidRequestError(
                f"{source.name} is encrypted: {column.name} would get its ciphertext; copy values through Python"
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
    source = find_type(value)
    return (
        source is not None
        and isinstance(value, sa.BindParameter | sa.ColumnClause | sa.ScalarSelect)
        and (source.name, source.key, source.index_key) == (kind.name, kind.key, kind.index_key)
    )
