"""Follows an expression through subqueries and unions to the columns whose cells it can hold.

Its type does not tell: a UNION has the types of its first SELECT, and a name has none.
"""

from collections.abc import Iterator
from typing import Any

import sqlalchemy as sa
from sqlalchemy.sql import operators

from qkms_client.sqlalchemy import scopes
from qkms_client.sqlalchemy.columns import EncryptedType, find_encrypted
from qkms_client.sqlalchemy.rendering import Node, memoized
from qkms_client.sqlalchemy.scopes import Field

Content = EncryptedType[Any] | None
"""The type that encrypted a value, or None for a value that is not encrypted."""


def find_declared(node: Node) -> Content:
    """Returns the encrypted type with which SQLAlchemy reads or compares an expression."""
    if node.kind == "output" and node.children:
        node = node.children[0]
    return find_encrypted(getattr(node.element, "type", None), node.dialect)


def find_operand(node: Node) -> Node | None:
    """Returns the child that a node passes on without interpreting it, or takes as bytes on request."""
    if node.kind == "cast" and (find_declared(node) or _asks_for_cell(node)):
        return next((each for each in node.children if each.kind != "typeclause"), None)
    if node.kind == "binary" and node.element.operator is operators.getitem:
        return next(iter(node.children), None) if isinstance(node.element.left.type, sa.ARRAY) else None
    return scopes.find_inner(node)


def list_contents(node: Node) -> list[Content]:
    """Returns where the values of an expression come from. NULL comes from nowhere."""
    return list(_follow(node, set()))


@memoized
def find_cells(node: Node) -> Content:
    """Returns an encrypted type whose cells an expression can hold."""
    return next(filter(None, _follow(node, set())), None)


def _follow(node: Node, seen: set[Node | Field]) -> Iterator[Content]:
    if node in seen or node.kind == "typeclause" or _is_null(node):
        return
    seen.add(node)
    declared = find_declared(node)
    operand = find_operand(node)
    if node.kind in ("cast", "type_coerce") and operand:
        yield from _convert(node, operand, seen)
    elif operand:
        yield from _follow(operand, seen)
    elif node.kind in ("select", "compound_select"):
        for branch in scopes.list_branches(node):
            for output in scopes.list_outputs(branch):
                yield from _follow(output, seen)
    elif node.kind == "table_valued_column":  # a whole row
        yield None
        yield from (find_encrypted(each.type, node.dialect) for each in node.element.scalar_alias.c)
    elif (target := None if _is_raw(node) else scopes.resolve(node)) is None:
        yield declared
    elif declared and not node.is_qualified and getattr(node.element, "table", 0) is None:
        yield declared  # column(name, type) states how to read it
    else:
        yield from _follow(target, seen) if isinstance(target, Node) else _follow_field(target, seen)


def _convert(node: Node, operand: Node, seen: set[Node | Field]) -> Iterator[Content]:
    """A conversion to a binary type asks for the cells, and one to an encrypted type states how to read them."""
    contents = list(_follow(operand, seen))
    declared = find_declared(node)
    if _asks_for_cell(node):
        yield from contents and [None]
    elif declared and len(contents) == 1 and (contents[0] or _may_be_binary(operand)):
        yield declared
    else:
        yield from contents
        yield from filter(None, contents and [declared])


def _follow_field(field: Field, seen: set[Node | Field]) -> Iterator[Content]:
    if field in seen:
        return
    seen.add(field)
    body = scopes.find_body(field.item)
    names = scopes.list_names(body)
    position = names.index(field.name or None)
    for branch in scopes.list_branches(body):
        if branch.kind in ("select", "tuple", *scopes.WRITES):
            for output in scopes.list_outputs(branch)[position : position + 1]:
                yield from _follow(output, seen)
        else:
            for column in scopes.list_declared(branch)[position : position + 1]:
                yield find_encrypted(column.type, body.dialect)


def _asks_for_cell(node: Node) -> bool:
    return isinstance(node.element.type, sa.types._Binary) and not find_declared(node)


def _may_be_binary(node: Node) -> bool:
    return isinstance(getattr(node.element, "type", None), sa.types._Binary | sa.types.NullType)


def _is_null(node: Node) -> bool:
    if node.kind == "bindparam":  # literal(None); no other value has this type
        bind = node.element
        return bool(bind.unique and bind.value is None and not bind.callable and bind.type._isnull)
    is_raw = node.kind == "textclause" or (node.kind == "column" and node.element.is_literal)
    return node.kind == "null" or (is_raw and node.sql.strip().upper() == "NULL")


def _is_raw(node: Node) -> bool:
    """Whether a name asks for what the database holds: it has a binary type, or is raw SQL that is selected."""
    if node.kind == "column" and node.element.table is None and _asks_for_cell(node):
        return True
    if node.kind == "textclause" or (node.kind == "column" and node.element.is_literal):
        return next(each for each in node.list_ancestors() if each.kind != "label").kind == "output"
    return False
