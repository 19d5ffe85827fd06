"""Event listeners that let a statement with many rows fetch its blind indexes in batches.

SQLAlchemy converts parameters one by one, which would cost a call for each. So the values of all rows are noted
before the conversion, and forgotten after it: a later statement must not write an index from before a rotation.
A value that was not noted, such as a column's default, makes a call of its own.
"""

from contextlib import suppress
from typing import Any

import sqlalchemy as sa
from sqlalchemy import event

from qkms_client.sqlalchemy.cells import PENDING, PendingIndexes
from qkms_client.sqlalchemy.columns import EncryptedType


@event.listens_for(sa.Engine, "before_execute")
def _note_values(connection: Any, statement: Any, rows: Any, row: Any, options: Any) -> None:
    pending = {}
    if len(rows) > 1 and isinstance(statement, sa.Insert | sa.Update):
        for column in statement.table.columns:
            kind = column.type
            if isinstance(kind, EncryptedType) and kind.index_key:
                with suppress(TypeError, ValueError):  # the conversion reports an invalid value
                    given = (each.get(column.key) for each in rows)
                    values = dict.fromkeys(kind._encode(value) for value in given if value is not None)
                    pending[id(kind._cells)] = PendingIndexes(list(values))
    PENDING.set(pending)


@event.listens_for(sa.Engine, "before_cursor_execute")
@event.listens_for(sa.Engine, "handle_error")
def _forget_values(*_: Any) -> None:
    PENDING.set(None)
