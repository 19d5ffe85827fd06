"""Event listeners that bind encrypted columns to their names, and refuse constraints that would not hold."""

from typing import Any

import sqlalchemy as sa
from sqlalchemy import event
from sqlalchemy.exc import ArgumentError
from sqlalchemy.schema import ColumnCollectionConstraint

from qkms_client.sqlalchemy.columns import EncryptedType, blind_index
from qkms_client.sqlalchemy.guard import find_misuse, find_type, list_elements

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
        if kind := find_type(column) or find_misuse(list_elements([column])):
            raise ArgumentError(
                f"{kind.name} is encrypted, and equal values have different ciphertexts; give it an index_key, "
                "and use Index(name, ..., blind_index(column), unique=True)"
            )
