"""Decides whether comparing cells gives the same answer as comparing their values.

Equal values have different cells. That does no harm in GROUP BY, DISTINCT or ORDER BY if the other expressions
there already identify the row of the cell. So this module derives which columns the others determine, by primary
keys and by the equalities in joins and WHERE. A determined column has one value, or is NULL in an outer join.
"""

import re
from collections.abc import Hashable, Iterable, Iterator, Sequence
from typing import Any

import sqlalchemy as sa
from sqlalchemy.sql import operators

from qkms_client.sqlalchemy import scopes
from qkms_client.sqlalchemy.contents import list_contents
from qkms_client.sqlalchemy.rendering import Node
from qkms_client.sqlalchemy.scopes import Field

Terms = dict[int, Hashable]
"""By the position of an output, how its value follows from the given expressions. Equal terms are equal values."""

_Assumed = dict[Node, tuple[Terms, Terms]]
"""For each UNION that is being derived, what is given and what is assumed to follow, in case it is recursive."""

_CONSTANT = re.compile(r"'[^']*'|0|[1-9][0-9]*")
_TRUTH = {"true": "1", "false": "0", "1": "1", "0": "0"}
_STRICT = (operators.eq, operators.ne, operators.lt, operators.le, operators.gt, operators.ge, operators.like_op)
"""These comparisons are never true for NULL."""
_RANGES = (operators.between_op, operators.not_between_op)


def is_identified(node: Node, others: Iterable[Node]) -> bool:
    """Whether the other expressions of its statement determine an expression."""
    scope = scopes.find_scope(node)
    known: dict[Field, Hashable] = {field: field for field in map(_find_field, others) if field}
    return scope is not None and _find_field(node) in _close(scope, known, {})


def find_undetermined(query: Node, given: Sequence[int], wanted: Iterable[int]) -> int | None:
    """Returns the position of a `wanted` output that those at the `given` positions do not determine."""
    missing = set(wanted)
    # If a branch has several keys, it may derive a column from one that the others lack. So try each alone too.
    for positions in (given, *([each] for each in given)):
        if missing:
            missing -= _derive(query, {position: position for position in positions}, {}).keys()
    return min(missing, default=None)


def _find_field(node: Node) -> Field | None:
    target = scopes.resolve(scopes.unwrap(node))
    return _find_field(target) if isinstance(target, Node) else target


def _derive(body: Node, given: Terms, assumed: _Assumed, outer: dict[Field, Hashable] | None = None) -> Terms:
    """`outer` is what is known of the columns that a LATERAL subquery can refer to."""
    if body.kind in ("table", "textual_select"):
        return _derive_columns(scopes.list_declared(body), given)
    if body.kind == "compound_select":
        return _derive_union(body, given, assumed)
    if body.kind not in ("select", *scopes.WRITES):
        return given
    fields = [_find_field(output) for output in scopes.list_outputs(body)]
    known = {field: given[at] for at, field in reversed(list(enumerate(fields))) if field and at in given}
    known = _close(body, known | (outer or {}), assumed)
    terms = {position: known[field] for position, field in enumerate(fields) if field and field in known}
    if body.kind in scopes.WRITES:  # the rest of the statement sees the row's former cells
        terms = {position: (body, term) for position, term in terms.items()}
    return terms | given


def _derive_columns(columns: Sequence[Any], given: Terms) -> Terms:
    """A primary key determines the columns of its table. Raw SQL is taken to return what it declares."""
    names = [(getattr(each, "table", None), getattr(each, "name", None)) for each in columns]
    known = {name: given[position] for position, name in enumerate(names) if position in given}
    terms: Terms = {}
    for position, (table, name) in enumerate(names):
        if isinstance(table, sa.TableClause):
            key = tuple(known.get((table, column.name)) for column in table.primary_key)
            if key and None not in key:
                terms[position] = table.fullname, name, key
    return terms | given


def _derive_union(union: Node, given: Terms, assumed: _Assumed) -> Terms:
    """Equal keys identify the same row only if all branches read the same table, unless a constant parts them."""
    if union in assumed:
        premise, conclusion = assumed[union]
        return conclusion | given if premise.items() <= given.items() else given
    branches = scopes.list_branches(union)
    rows = [scopes.list_outputs(branch) for branch in branches]
    if len(set(map(len, rows))) > 1:
        return given
    columns = list(zip(*rows, strict=True))
    constants = ((given[at], _list_constants(outputs)) for at, outputs in enumerate(columns) if at in given)
    selector, cases = next((each for each in constants if each[1]), (None, []))
    hypothesis = _derive(branches[0], given, assumed | {union: (given, {})})
    while True:
        derived = [_derive(branch, given, assumed | {union: (given, hypothesis)}) for branch in branches]
        result = dict(given)
        for position, outputs in enumerate(columns):
            terms = {at: derived[at].get(position) for at, output in enumerate(outputs) if list_contents(output)}
            if position in given or None in (different := set(terms.values())):
                continue
            if len(different) == 1:
                result[position] = different.pop()
            elif different and cases:
                result[position] = selector, frozenset((cases[at], term) for at, term in terms.items())
        if hypothesis.items() <= result.items():
            return result
        hypothesis = dict(hypothesis.items() & result.items())


def _list_constants(outputs: Iterable[Node]) -> list[str]:
    """Returns the constants that tell the branches apart, as in `polymorphic_union`, or nothing."""
    texts = [each.literal or each.sql for each in map(scopes.unwrap, outputs)]
    # Beside a boolean, a database may take 1 or 't' for true.
    if all(text.lower() in _TRUTH for text in texts):
        texts = [_TRUTH[text.lower()] for text in texts]
    are_different = len({text.strip("'") for text in texts}) == len(texts)
    return texts if are_different and all(map(_CONSTANT.fullmatch, texts)) else []


def _close(scope: Node, known: dict[Field, Hashable], assumed: _Assumed) -> dict[Field, Hashable]:
    """Adds all columns that follow from the `known` ones."""
    items = [scope] if scope.kind == "compound_select" else list(scopes.list_from(scope))
    bodies = {item: scopes.find_body(item) for item in items if item.kind != "join"}
    equalities = list(_list_equalities(scope))
    seen: dict[Node, Terms] = {}
    size = -1
    while size < len(known):
        size = len(known)
        # The most direct way comes first, so that the branches of a UNION arrive at the same terms.
        known |= {
            target: known[each]
            for each, target in equalities
            if isinstance(each, Field) and each in known and target not in known
        }
        if size == len(known):
            for item, body in bodies.items():
                names = scopes.list_names(body)
                fields = {names.index(name): Field(item, name) for name in names if name}
                given = {position: known[field] for position, field in fields.items() if field in known}
                outer = known if item.kind == "lateral" else None
                if outer or seen.get(item) != given:
                    seen[item] = terms = _derive(body, given, assumed, outer)
                    known |= {field: terms[at] for at, field in fields.items() if at in terms}
        if size == len(known):
            known |= {
                target: each for each, target in equalities if isinstance(each, Node) and target not in known
            }
    return known


def _list_equalities(scope: Node) -> Iterator[tuple[Field | Node, Field]]:
    """Yields pairs in which the first, a column or a parameter, determines the second."""
    if scope.kind != "select":
        return
    select = scope.list_children("distinct")[0].element  # as the ORM has expanded it
    lists = [each for each in scope.list_children("conditions") if each.element is select._where_criteria]
    where = [condition for each in lists for condition in _split(each.children)]
    yield from _list_pairs(where)
    present = {field.item for each in where for field in map(_find_field, _list_not_null(each)) if field}
    for join in scopes.list_from(scope):
        if join.kind == "join":
            left, right = (_list_joined(scopes.unwrap(side)) for side in join.children[:2])
            # A row without a partner does not meet the condition, unless WHERE removes such rows.
            keeps_left = (join.element.isouter or join.element.full) and not present & right
            keeps_right = join.element.full and not present & left
            for source, target in _list_pairs(_split(join.children[2:])):
                if (not keeps_left or target.item in right) and (not keeps_right or target.item in left):
                    yield source, target


def _list_joined(side: Node) -> set[Node]:
    return {side, *scopes.list_from(side)} if side.kind == "join" else {side}


def _split(conditions: Iterable[Node]) -> Iterator[Node]:
    """Yields the comparisons that must all be true."""
    for condition in map(scopes.unwrap, conditions):
        if condition.kind == "expression_clauselist" and condition.element.operator is operators.and_:
            yield from _split(condition.children)
        elif condition.kind == "binary" and len(condition.children) == 2:
            yield condition


def _list_not_null(comparison: Node) -> list[Node]:
    """Returns the operands that are not NULL if a comparison is true."""
    operator = comparison.element.operator
    (left, right) = comparison.children
    if operator in (operators.in_op, *_RANGES) or (operator is operators.is_not and right.kind == "null"):
        return [left]
    # Beside anything else may stand ALL(), which is true if it has no rows.
    is_simple = all(scopes.unwrap(each).kind in ("column", "bindparam") for each in (left, right))
    return [left, right] if operator in _STRICT and is_simple else []


def _list_pairs(comparisons: Iterable[Node]) -> Iterator[tuple[Field | Node, Field]]:
    for comparison in comparisons:
        if comparison.element.operator is operators.eq:
            left, right = (each if each.kind == "bindparam" else _find_field(each) for each in comparison.children)
            for source, target in ((left, right), (right, left)):
                if source and isinstance(target, Field):
                    yield source, target
