"""Finds the customer for whom a statement encrypts a value.

Nothing here needs to be a proof. If the answer is wrong or out of date, the column's check refuses the row.
"""

import re
from collections.abc import Iterable, Iterator
from typing import Any, NamedTuple

import sqlalchemy as sa
from sqlalchemy.exc import ArgumentError, InvalidRequestError
from sqlalchemy.sql import operators

from qkms_client.sqlalchemy.cells import Cells
from qkms_client.sqlalchemy.searches import require_writable
from qkms_client.sqlalchemy.stored import fetch_beside, find_execution, find_local


class _Plan(NamedTuple):
    """The parameters of a statement that give the customer, or else the primary key of the row that has it."""

    column: sa.Column[Any]
    owner: sa.Column[Any]
    names: list[str]
    row: dict[sa.Column[Any], str]


def find_owner(table: Any, cells: Cells) -> sa.Column[Any]:
    """Returns the column that holds the customer of each row."""
    owner: sa.Column[Any] | None = next((each for each in table.c if each.name == cells.customer), None)
    if owner is None or not isinstance(owner.type, sa.Integer | sa.Uuid):
        raise ArgumentError(f"{cells.name} needs an Integer or Uuid column {cells.customer} in its own table")
    return owner


def choose_cells(cells: Cells) -> Cells | None:
    """Returns the cells for the row that is being converted, or None if an UPDATE's row does not exist."""
    execution = find_execution()
    row = find_local("compiled_params")
    plan = None if row is None else _find_plan(execution.compiled, cells)
    given = {row[name] for name in plan.names} if plan else set()
    if plan and plan.row and not given:
        known = vars(execution).setdefault("_qkms_owners", {})
        if (place := (id(row), cells.customer)) not in known:
            query = sa.select(plan.owner).where(*(column == row[name] for column, name in plan.row.items()))
            known[place] = {customer for (customer,) in fetch_beside(execution, query)}
        if not (given := known[place]):
            return None
    if len(given) != 1 or None in given:
        raise InvalidRequestError(
            f"{cells.name} has a key for each customer, and this statement does not name exactly one. Write "
            f"execute(insert(Model), [{{'{cells.customer}': 7, ...}}, ...]), or update(Model).where(Model."
            f"{cells.customer} == 7).values(...), or change a loaded object"
        )
    if plan and id(cells) not in (sampled := vars(execution).setdefault("_qkms_sampled", set())):
        sampled.add(id(cells))
        require_writable(execution, cells, plan.column)
    return cells.of(given.pop())


def _find_plan(compiled: Any, cells: Cells) -> _Plan | None:
    plans: dict[object, _Plan | None] = vars(compiled).setdefault("_qkms_plans", {})
    if (column := (cells.mark, cells.customer)) not in plans:
        plans[column] = _build_plan(compiled, cells) if compiled.isinsert or compiled.isupdate else None
    return plans[column]


def _build_plan(compiled: Any, cells: Cells) -> _Plan | None:
    statement = compiled.dml_compile_state.statement
    table = statement.table._deannotate()
    columns = [each for each in table.c if getattr(each.type, "_cells", 0) == cells]
    if not (isinstance(table, sa.Table) and columns):
        return None  # The value is meant for another table, whose check nobody has looked for.
    owner = find_owner(table, cells)
    pattern = re.compile(rf"{re.escape(owner.key)}(_m\d+)?")
    assigned = [name for bind, name in compiled.bind_names.items() if bind._is_crud and pattern.fullmatch(name)]
    assigned += [
        compiled.bind_names[compiled.binds[value.key]]
        for target, value in (statement._values or {}).items()
        if target in {owner, owner.key} and isinstance(value, sa.BindParameter) and value.key in compiled.binds
    ]
    equated = {
        each.left._deannotate(): compiled.bind_names[compiled.binds[each.right.key]]
        for each in _list_conditions(getattr(statement, "_where_criteria", ()))
        if each.operator is operators.eq and isinstance(each.right, sa.BindParameter)
    }
    row = {each: equated[each] for each in table.primary_key if each in equated}
    names = assigned or ([equated[owner]] if owner in equated else [])
    return _Plan(columns[0], owner, names, row if len(row) == len(table.primary_key) else {})


def _list_conditions(criteria: Iterable[Any]) -> Iterator[sa.BinaryExpression[Any]]:
    """Yields the comparisons that every row must meet."""
    for each in criteria:
        if isinstance(each, sa.BooleanClauseList) and each.operator is operators.and_:
            yield from _list_conditions(each.clauses)
        elif isinstance(each, sa.BinaryExpression):
            yield each
