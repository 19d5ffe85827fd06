"""The CHECK that ties each cell to the customer of its row, and the refusal to work without it.

The database applies it to every write of every program. So no statement, trigger or cascade can leave a value
under the key of another customer, and none needs to be understood here.
"""

import re
from contextlib import suppress
from typing import Any
from weakref import WeakKeyDictionary

import sqlalchemy as sa
from sqlalchemy import event
from sqlalchemy.engine import ExceptionContext
from sqlalchemy.exc import InvalidRequestError, NoReferenceError
from sqlalchemy.sql.compiler import SQLCompiler

from qkms_client.sqlalchemy.owners import find_owner
from qkms_client.sqlalchemy.rendering import render
from qkms_client.sqlalchemy.stored import find_schema

TABLE_NAMES: set[str] = set()
"""Of all tables that have a key for each customer."""
MOVING = "_qkms_moving"
"""The execution option of `reencrypt`, which prepares a column for its check."""

_BINARY = {"postgresql": "bytea", "sqlite": "BLOB"}
"""MySQL allows no check on a column with a cascade, and MariaDB's cascades pass checks by."""
_PASSED: WeakKeyDictionary[sa.Dialect, set[object]] = WeakKeyDictionary()


def build_check(column: str, kind: Any, dialect: sa.Dialect) -> tuple[str, str]:
    """Returns the beginning of the constraint, and its condition. A check passes if it is NULL, hence IS TRUE."""
    quote = dialect.identifier_preparer.quote
    cell, customer = quote(column), f"CAST({quote(kind.customer)} AS text)"
    ending = f"CAST('@{kind.mark}/' || replace({customer}, '-', '') AS {require_supported(dialect)})"
    is_own = (
        f"substr({cell}, length({cell}) - length({ending}) + 1) = {ending} AND {customer} = ltrim({customer}, '-')"
    )
    return f"CONSTRAINT {quote(f'ck_{column}_customer')} CHECK", f"{cell} IS NULL OR ({is_own}) IS TRUE"


def has_check(connection: sa.Connection, column: Any, schema: str | None) -> bool:
    """Whether the database has the check for the column's present name, keys and customer."""
    kind = column.type
    require_supported(connection.dialect)
    owner = find_owner(column.table, kind._get_cells())
    if connection.dialect.name == "sqlite":
        _require_fresh_ids(connection, owner, schema)
    cell, customer = map(re.escape, (column.name, kind.customer))
    # Each database returns the condition in its own spelling.
    ending = rf"[CAST(]*'@{kind.mark}/'\S* \|\| replace\((CAST\()?\"?{customer}[\": ]"
    spelling = re.compile(rf'length\("?{cell}"?\) - length\({ending}')
    return any(
        spelling.search(each["sqltext"]) and not each.get("dialect_options")  # NOT VALID or NO INHERIT
        for each in sa.inspect(connection).get_check_constraints(column.table.name, schema)
    )


def _require_fresh_ids(connection: sa.Connection, owner: sa.Column[Any], schema: str | None) -> None:
    """Refuses ids that SQLite chooses without AUTOINCREMENT, in this table or in one that a foreign key names."""
    sources = [owner]
    for source in sources:
        with suppress(NoReferenceError):
            sources += [key.column for key in source.foreign_keys if key.column not in sources]
        if source is source.table.autoincrement_column and source.type.compile(connection.dialect) == "INTEGER":
            tables = sa.table("sqlite_master", sa.column("name"), sa.column("sql"), schema=schema)
            query = sa.select(tables.c.sql).where(tables.c.name.collate("NOCASE") == source.table.name)
            if (sql := connection.scalar(query)) and not re.search(r"(?i)\bAUTOINCREMENT\b", sql):
                raise InvalidRequestError(
                    f"SQLite reuses the {source.name} of a deleted row of {source.table.name}, so a new customer "
                    "would get the key of an erased one. Create that table with sqlite_autoincrement=True, or "
                    "use UUIDs"
                )


def require_supported(dialect: sa.Dialect) -> str:
    """Returns the database's binary type. Raises InvalidRequestError if its checks cannot be relied on."""
    if dialect.name not in _BINARY:
        raise InvalidRequestError(
            f"a key for each customer needs PostgreSQL or SQLite, not {dialect.name}; give the column one key, or "
            "store the result of Client.encrypt in a binary column"
        )
    return _BINARY[dialect.name]


@event.listens_for(sa.Engine, "before_cursor_execute")
def _require_checks(connection: Any, cursor: Any, sql: str, parameters: Any, context: Any, many: bool) -> None:
    """Reads the catalog once for each engine and column."""
    compiled = getattr(context, "compiled", None)
    if not (TABLE_NAMES and isinstance(compiled, SQLCompiler)) or context.execution_options.get(MOVING):
        return
    if "_qkms_customers" not in vars(compiled):
        vars(compiled)["_qkms_customers"] = _list_columns(compiled)
    for column in vars(compiled)["_qkms_customers"]:
        schema = find_schema(context, column.table)
        place = schema, column.table.name, column.name, column.type.mark, column.type.customer
        if place not in (passed := _PASSED.setdefault(connection.dialect, set())):
            if not has_check(connection, column, schema):
                raise InvalidRequestError(
                    f"{column.table.name}.{column.name} has a key for each customer, but the database has no "
                    "valid check for its present name and keys. Run reencrypt if those have changed, and then "
                    "add_customer_check(connection, Model.column). In place of a view, use its table"
                )
            passed.add(place)


@event.listens_for(sa.Engine, "handle_error")
def _explain_refusal(context: ExceptionContext) -> None:
    if context.sqlalchemy_exception and re.search(r"\bck_\w+_customer\b", str(context.original_exception)):
        context.sqlalchemy_exception.add_note(
            "an encrypted value must be under the key of its row's customer. To move a row, assign the customer "
            "and all its encrypted values in one statement, as in update(Model).where(Model.id == 1).values("
            "customer_id=8, email='ada@example.com'). For a loaded object, call flag_modified on each unchanged "
            "value. An upsert with RETURNING that sets a value needs a statement for each customer"
        )


def _list_columns(compiled: SQLCompiler) -> list[Any]:
    """Returns such columns of all tables in a statement."""
    if not any(name in compiled.string for name in tuple(TABLE_NAMES)):
        return []
    options = {"column_keys": compiled.column_keys, "for_executemany": compiled.for_executemany}
    elements = [node.element for node in render(compiled.statement, compiled.dialect, None, **options).walk()]
    tables = [*elements, *(each.table for each in elements if isinstance(each, sa.UpdateBase | sa.ColumnClause))]
    columns = {column for each in tables if isinstance(each, sa.TableClause) for column in each._deannotate().c}
    return [each for each in columns if (cells := getattr(each.type, "_cells", None)) and cells.customer]
