"""Cells and their indexes in SQL, and queries for them while another statement is being prepared."""

import inspect
from collections.abc import Callable, Iterable, Sequence
from typing import Any

import sqlalchemy as sa
from sqlalchemy.engine.default import DefaultExecutionContext

from qkms_client.sqlalchemy.cells import INDEX_BYTES

BINARY = (bytes, bytearray, memoryview)

_PREPARATION = DefaultExecutionContext._init_compiled.__code__


class Stored(sa.LargeBinary):
    """Cells and indexes as the database holds them."""

    def literal_processor(self, dialect: sa.Dialect) -> Callable[[bytes], str]:
        """Renders bytes that are not text, which LargeBinary cannot."""
        template = "decode('{}', 'hex')" if dialect.name == "postgresql" else "X'{}'"
        return lambda value: template.format(value.hex())


class Unconverted(Stored):
    """Passes values to and from the driver as they are. SQLite can hold text and numbers in any column."""

    def bind_processor(self, dialect: sa.Dialect) -> None:
        """Converts nothing."""

    def result_processor(self, dialect: sa.Dialect, coltype: object) -> None:
        """Converts nothing."""


def cut_index(column: Any) -> sa.ColumnElement[bytes]:
    """Returns the SQL expression for the index in a column's cells."""
    # A database uses an index on an expression only if the constants are part of the statement.
    return sa.func.substr(
        sa.type_coerce(column, Stored()), sa.text("1"), sa.text(str(INDEX_BYTES)), type_=Stored()
    )


def find_execution() -> Any:
    """Returns the execution context whose parameters SQLAlchemy is converting, or None if it only compiles.

    A type is not told which statement it serves. No event encloses just the conversion, either: a column's default
    can run other statements before it.
    """
    return find_local("self")


def find_local(name: str) -> Any:
    """Returns a variable of the function in which SQLAlchemy is converting parameters, or None."""
    frame = inspect.currentframe()
    while frame and frame.f_code is not _PREPARATION:
        frame = frame.f_back
    return frame.f_locals.get(name) if frame else None


def find_schema(execution: Any, table: Any) -> Any:
    """Returns the schema in which a statement uses a table."""
    return (execution.execution_options.get("schema_translate_map") or {}).get(table.schema, table.schema)


def quote_table(dialect: sa.Dialect, schema: str | None, table: str) -> str:
    """Returns a table's name as SQL."""
    return ".".join(dialect.identifier_preparer.quote(part) for part in (schema, table) if part)


def fetch_beside(execution: Any, query: sa.Executable) -> Sequence[Any]:
    """Runs a statement in the transaction and the schema of another one that is not sent yet."""
    schemas = execution.execution_options.get("schema_translate_map")
    options = {"schema_translate_map": schemas} if schemas else {}
    result = execution.root_connection.execute(query, execution_options=options)
    return list(result) if result.returns_rows else []


def list_elements(roots: Iterable[Any]) -> list[Any]:
    """Returns all parts of SQL expressions. Unlike `visitors.iterate`, it visits a shared subquery only once."""
    found: dict[int, Any] = {}
    pending = [root for root in roots if isinstance(root, sa.ClauseElement)]
    while pending:
        if id(element := pending.pop()) not in found:
            found[id(element)] = element
            pending += element.get_children()
    return list(found.values())
