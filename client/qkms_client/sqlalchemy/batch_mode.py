"""Keeps blind indexes when Alembic's batch mode replaces a table on SQLite.

Batch mode creates a table, copies the rows, drops the old table and renames the new one. It creates the indexes
that SQLAlchemy reflects, and those on expressions are not among them. So these listeners copy them.
"""

import re
import sys
from collections.abc import Mapping
from functools import cache
from typing import Any

import sqlalchemy as sa
from sqlalchemy import event

from qkms_client.sqlalchemy.cells import INDEX_BYTES

_PREFIX = "_alembic_tmp_"
_MAX_NAME = 50
_NEW_TABLE, _INDEXES = "qkms_batch_table", "qkms_batch_indexes"
"""In `Connection.info`, while a table is being replaced."""
_COPIED = "qkms_batch_copied"
"""In `Connection.info`: the schemas and names of the indexes that were copied."""
_DROPPED = "qkms_batch_dropped"
"""In the new table's `info`: the names of the indexes that the batch drops."""

_NAME = r"""(?:"(?:[^"]|"")*"|`[^`]*`|\[[^\]]*\]|\w+)"""
_HEAD = re.compile(rf"CREATE (UNIQUE )?INDEX\s*{_NAME}\s*ON\s*{_NAME}\s*(?=\()", re.IGNORECASE)
_BLIND_INDEX = re.compile(rf"substr\s*\(\s*{_NAME}\s*,\s*1\s*,\s*{INDEX_BYTES}\s*\)", re.IGNORECASE)
_TOKEN = re.compile(rf"[xX]?'[^']*'|\w+\s*\(|({_NAME})")
"""A literal, a function, or else a name."""


@event.listens_for(sa.Table, "after_parent_attach")
def _find_alembic(table: sa.Table, metadata: sa.MetaData) -> None:
    """Alembic is optional, and may be imported later. Each of its operations defines a table first."""
    if batch_type := getattr(sys.modules.get("alembic.operations.batch"), "ApplyBatchImpl", None):
        _extend_drop_index(batch_type)


@cache
def _extend_drop_index(batch_type: Any) -> None:
    """Alembic refuses to drop an index that it has not reflected, and has no hook for it."""
    drop_reflected = batch_type.drop_index

    def drop_index(batch: Any, index: sa.Index, **options: Any) -> None:
        connection = batch.impl.connection
        info = batch.table_kwargs.get("info") or {}
        is_unknown = index.name not in batch.indexes and _is_sqlite(connection)
        if is_unknown and index.name in _read_blind_indexes(batch.table, connection):
            batch.table_kwargs["info"] = info | {_DROPPED: {index.name, *info.get(_DROPPED, ())}}
        else:
            drop_reflected(batch, index, **options)

    batch_type.drop_index = drop_index


@event.listens_for(sa.Table, "after_create")
def _note_new_table(table: sa.Table, connection: Any, **options: Any) -> None:
    if table.name.startswith(_PREFIX) and _is_sqlite(connection):
        connection.info[_NEW_TABLE] = table


@event.listens_for(sa.Table, "before_drop")
def _read_indexes(table: sa.Table, connection: Any, **options: Any) -> None:
    if not _is_sqlite(connection):
        return
    connection.info.pop(_INDEXES, None)
    new = connection.info.pop(_NEW_TABLE, None)
    if new is None or (new.schema, new.name) != (table.schema, (_PREFIX + table.name)[:_MAX_NAME]):
        return
    quote = connection.dialect.identifier_preparer.quote_identifier
    schema = quote(table.schema or "main")
    # A column that the batch renames keeps its key. None: the batch drops it.
    names = {each.name.lower(): quote(new.c[each.key].name) if each.key in new.c else None for each in table.c}
    known = {index.name for index in table.indexes}  # from `copy_from`; Alembic creates these
    known |= new.info.get(_DROPPED, set())
    statements = connection.info[_INDEXES] = []
    for name, head in _read_blind_indexes(table, connection).items():
        if name not in known and (rest := _rename(head.string[head.end() :], names)):
            statements.append(f"CREATE {head[1] or ''}INDEX {schema}.{quote(name)} ON {quote(new.name)} {rest}")
            connection.info.setdefault(_COPIED, set()).add((table.schema, name))


@event.listens_for(sa.Table, "after_drop")
def _create_indexes(table: sa.Table, connection: Any, **options: Any) -> None:
    """Their names are free only now."""
    if _is_sqlite(connection):
        for statement in connection.info.pop(_INDEXES, ()):
            connection.exec_driver_sql(statement)


@event.listens_for(sa.Engine, "before_cursor_execute")
def _drop_copy(connection: Any, cursor: Any, sql: str, parameters: Any, context: Any, many: bool) -> None:
    """Lets a migration create a copied index again, as it had to while batch mode lost it."""
    statement = getattr(getattr(context, "compiled", None), "statement", None)
    if isinstance(statement, sa.schema.CreateIndex) and (table := statement.element.table) is not None:
        copied = connection.info.get(_COPIED, set())
        name = statement.element.name
        if (table.schema, name) in copied:
            copied.remove((table.schema, name))
            quote = connection.dialect.identifier_preparer.quote_identifier
            cursor.execute(f"DROP INDEX IF EXISTS {quote(table.schema or 'main')}.{quote(name)}")


def _read_blind_indexes(table: sa.Table, connection: Any) -> dict[str, re.Match[str]]:
    """Returns, by name, the match of `_HEAD` in the definition of each."""
    schema = connection.dialect.identifier_preparer.quote_identifier(table.schema or "main")
    query = f"SELECT name, sql FROM {schema}.sqlite_master WHERE type = 'index' AND tbl_name = ? COLLATE NOCASE"  # noqa: S608
    rows = connection.exec_driver_sql(query, (table.name,)).all()
    return {name: head for name, sql in rows if (head := _HEAD.match(sql or "")) and _BLIND_INDEX.search(sql)}


def _rename(sql: str, names: Mapping[str, str | None]) -> str | None:
    """Returns an index's expressions with the new names; None if it ends with a column, as in PostgreSQL."""

    def find_name(token: re.Match[str]) -> str | None:
        return names.get(token[1].strip('"`[]').lower(), token[0]) if token[1] else token[0]

    if None in map(find_name, _TOKEN.finditer(sql)):
        return None
    return _TOKEN.sub(lambda token: find_name(token) or "", sql)


def _is_sqlite(connection: Any) -> bool:
    """Alembic's offline mode has no real connection."""
    return isinstance(connection, sa.Connection) and connection.dialect.name == "sqlite"
