"""Resolves the names in a rendered statement as the database does."""

import re
from typing import Any, NamedTuple

import sqlalchemy as sa
from sqlalchemy.sql import operators

from qkms_client.sqlalchemy.rendering import Node, memoized

WRITES = ("insert", "update", "delete")
QUERIES = ("select", "compound_select", "textual_select")
ALIASES = ("alias", "subquery", "lateral", "cte", "tablesample", "table_valued_alias")
GROUPINGS = ("grouping", "select_statement_grouping", "lambda_element", "override_binds")

_SCOPES = ("select", "compound_select", *WRITES)
_LABELS = ("output", "label", "label_reference", "textual_label_reference")
_ORDERINGS = (operators.asc_op, operators.desc_op, operators.nulls_first_op, operators.nulls_last_op)
_RAW_NAME = re.compile(r'\s*(?:"?(\w+)"?\.)?("?)(\w+)"?(?:\s+(?:asc|desc))?(?:\s+nulls\s+\w+)?\s*', re.IGNORECASE)


class Field(NamedTuple):
    """A column of an item in FROM, or of a UNION."""

    item: Node
    name: str


def find_inner(node: Node) -> Node | None:
    """Returns the child whose value a node has: of a label, parentheses, `desc()` or `type_coerce()`."""
    is_ordering = node.kind == "unary" and node.element.modifier in _ORDERINGS
    if (is_ordering or node.kind in (*GROUPINGS, *_LABELS, "type_coerce")) and len(node.children) == 1:
        return node.children[0]
    return None


def unwrap(node: Node) -> Node:
    """Returns the innermost node with the same value."""
    while inner := find_inner(node):
        node = inner
    return node


def list_items(node: Node) -> list[Node]:
    """Returns the expressions of a list, such as ORDER BY or the arguments of a function."""
    lists = [(child, unwrap(child)) for child in node.children]
    return [
        each for child, inner in lists for each in (list_items(inner) if inner.kind == "clauselist" else [child])
    ]


@memoized
def list_from(scope: Node) -> list[Node]:
    """Returns the tables, aliases and joins in a statement's FROM, and those inside the joins."""
    items = [child for child in map(unwrap, scope.children) if child.kind in ("table", "values", "join", *ALIASES)]
    items = [item for item in items if item.sql]  # not those of add_cte()
    return items + [each for item in items if item.kind == "join" for each in list_from(item)]


@memoized
def find_body(item: Node) -> Node:
    """Returns the table, query or VALUES that an alias stands for; the alias itself if it is something else."""
    if item.kind == "cte":
        cte = item.element if item.element._cte_alias is None else item.element._cte_alias
        if cte.recursive or cte is not item.element or not item.children:  # defined at another reference
            *_, root = item.list_ancestors()
            named = [each for each in root.walk() if each.kind == "cte" and each.element.name == cte.name]
            item = next((each for each in reversed(named) if _find_definition(each)), item)
    inner = _find_definition(item) if item.kind in ALIASES else None
    return find_body(inner) if inner else item


def _find_definition(alias: Node) -> Node | None:
    kinds = ("table", "values", *QUERIES, *WRITES, *ALIASES)
    return next((each for each in map(unwrap, alias.children) if each.kind in kinds), None)


@memoized
def list_branches(body: Node) -> list[Node]:
    """Returns the SELECTs of a UNION, the rows of VALUES, or the statement itself."""
    if body.kind == "compound_select":
        selects = (each for each in map(unwrap, body.children) if each.kind in QUERIES)
        return [branch for select in selects for branch in list_branches(select)]
    return body.list_children("tuple") if body.kind == "values" else [body]


@memoized
def list_outputs(branch: Node) -> list[Node]:
    """Returns the columns of a SELECT, of RETURNING, or of a row of VALUES."""
    return branch.children if branch.kind == "tuple" else branch.list_children("output")


@memoized
def list_names(body: Node) -> list[str | None]:
    """Returns the names of the columns of a table or a query."""
    if body.kind in ("select", "compound_select", *WRITES):
        outputs = list_outputs(list_branches(body)[0])
        return [each.name or (each.children[0].name if each.children else None) for each in outputs]
    return [column.name for column in list_declared(body)]


def list_declared(body: Node) -> list[Any]:
    """Returns the columns of a table, or those that were declared for raw SQL, VALUES or a function."""
    return list(body.element.selected_columns if body.kind == "textual_select" else body.element.c)


def find_scope(node: Node) -> Node | None:
    """Returns the innermost statement around a node."""
    return next((each for each in node.list_ancestors() if each.kind in _SCOPES), None)


@memoized
def resolve(node: Node) -> Field | Node | None:
    """Returns what a name refers to: a column in FROM, or an output of its own statement."""
    table, name = _read_name(node)
    if name is None:
        return None
    place = next(each for each in node.list_ancestors() if not find_inner(each) and each.kind != "clauselist")
    is_sorted = place.kind in ("order_by", "distinct", "postgresql_distinct_on")
    is_output = False
    for scope in node.list_ancestors():
        is_output |= scope.kind == "output"
        if scope.kind not in _SCOPES:
            continue
        output = None
        if table is None and not is_output and scope.kind not in WRITES:
            output = _find_output(scope, name, by_number=is_sorted or place.kind == "group_by")
        if found := (output if is_sorted else None) or _find_field(scope, table, name) or output:
            return found
        is_sorted = is_output = False
    return None


def _read_name(node: Node) -> tuple[Any, str | None]:
    """Returns the table, if it is given, and the name. Raw SQL counts if it is only a name or a position."""
    if node.kind == "textclause" or (node.kind == "column" and node.element.is_literal):
        if not (match := _RAW_NAME.fullmatch(node.sql)):
            return None, None
        return match[1] and sa.table(match[1]), match[3] if match[2] else match[3].lower()
    if node.kind in ("column", "label_name"):
        return node.element.table if node.is_qualified else None, node.name
    return None, None


def _find_output(scope: Node, name: str, *, by_number: bool) -> Field | Node | None:
    names = list_names(scope)
    if by_number and name.isdecimal() and 0 < int(name) <= len(names):
        position = int(name) - 1
    elif name in names:
        position = names.index(name)
    else:
        return None
    return list_outputs(scope)[position] if scope.kind == "select" else Field(scope, names[position] or "")


def _find_field(scope: Node, table: Any, name: str) -> Field | None:
    for item in list_from(scope):
        is_meant = item.kind != "join" and (table is None or _get_name(item.element) == _get_name(table))
        if is_meant and name in list_names(find_body(item)):
            return Field(item, name)
    return None


def _get_name(table: Any) -> tuple[str | None, str]:
    return getattr(table, "schema", None), table.name
