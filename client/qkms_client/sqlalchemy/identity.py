"""Decides whether comparing cells gives the same answer as comparing their values.

Equal values have different cells. That does no harm in GROUP BY, DISTINCT or ORDER BY if the other expressions
there already identify the row of the cell. So this module derives which columns the others determine, by primary
keys and by the equalities in joins and WHERE. A determined column has one value, or is NULL in an outer join.
"""

import re
from collections.abc import Hashable, Iterable, Iterator, Sequence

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


def _derive(body: Node, given: Terms, assumed: _Assumed) -> Terms:
    if body.kind == "table":
        names = scopes.list_names(body)
        key = tuple(given.get(names.index(column.name)) for column in body.element.primary_key)
        if not key or None in key:
            return given
        return {position: (body.element.fullname, name, key) for position, name in enumerate(names)} | given
    if body.kind == "compound_select":
        return _derive_union(body, given, assumed)
    if body.kind not in ("select", *scopes.WRITES):
        return given
    fields = [_find_field(output) for output in scopes.list_outputs(body)]
    known = {field: given[at] for at, field in reversed(list(enumerate(fields))) if field and at in given}
    known = _close(body, known, assumed)
    return {position: known[field] for position, field in enumerate(fields) if field and field in known} | given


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
    are_parted = any(_are_different_constants(columns[position]) for position in given if position < len(columns))
    hypothesis = _derive(branches[0], given, assumed | {union: (given, {})})
    while True:
        derived = [_derive(branch, given, assumed | {union: (given, hypothesis)}) for branch in branches]
        result = dict(given)
        for position, outputs in enumerate(columns):
            terms = [
                each.get(position) for each, output in zip(derived, outputs, strict=True) if list_contents(output)
            ]
            if terms and None not in terms and (are_parted or len(set(terms)) == 1):
                result.setdefault(position, terms[0] if len(set(terms)) == 1 else (union, position, *terms))
        if hypothesis.items() <= result.items():
            return result
        hypothesis = dict(hypothesis.items() & result.items())


def _are_different_constants(outputs: Iterable[Node]) -> bool:
    """As in `polymorphic_union`. Parameters do not count, because the next execution has others."""
    texts = [scopes.unwrap(output).sql for output in outputs]
    return all(map(_CONSTANT.fullmatch, texts)) and len({text.strip("'") for text in texts}) == len(texts)


def _close(scope: Node, known: dict[Field, Hashable], assumed: _Assumed) -> dict[Field, Hashable]:
    """Adds all columns that follow from the `known` ones."""
    items = [scope] if scope.kind == "compound_select" else list(scopes.list_from(scope))
    bodies = {item: scopes.find_body(item) for item in items if item.kind != "join"}
    equalities = list(_list_equalities(scope))
    size = -1
    while size < len(known):
        size = len(known)
        for source, target in equalities:
            if isinstance(source, Node) or source in known:
                known.setdefault(target, source if isinstance(source, Node) else known[source])
        for item, body in bodies.items():
            fields = [Field(item, name or "") for name in scopes.list_names(body)]
            given = {position: known[field] for position, field in enumerate(fields) if field in known}
            for position, term in _derive(body, given, assumed).items():
                known.setdefault(fields[position], term)
    return known


def _list_equalities(scope: Node) -> Iterator[tuple[Field | Node, Field]]:
    """Yields pairs in which the first, a column or a parameter, determines the second."""
    if scope.kind != "select":
        return
    select = scope.list_children("distinct")[0].element  # as the ORM has expanded it
    for where in scope.list_children("conditions"):
        if where.element is select._where_criteria:
            yield from _split(where.children)
    for join in scopes.list_from(scope):
        if join.kind == "join" and not join.element.full:
            right = scopes.unwrap(join.children[1])
            optional = [right, *scopes.list_from(right)] if right.kind == "join" else [right]
            yield from (
                pair for pair in _split(join.children[2:]) if not join.element.isouter or pair[1].item in optional
            )


def _split(conditions: Iterable[Node]) -> Iterator[tuple[Field | Node, Field]]:
    for condition in map(scopes.unwrap, conditions):
        operator = getattr(condition.element, "operator", None)
        if condition.kind == "expression_clauselist" and operator is operators.and_:
            yield from _split(condition.children)
        elif condition.kind == "binary" and operator is operators.eq and len(condition.children) == 2:
            left, right = (each if each.kind == "bindparam" else _find_field(each) for each in condition.children)
            for source, target in ((left, right), (right, left)):
                if source and isinstance(target, Field):
                    yield source, target
