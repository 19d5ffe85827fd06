"""A statement as a tree of what SQLAlchemy's compiler renders.

The tree of a statement object differs from its SQL. The ORM adds joins, criteria and columns, and replaces tables
by unions, and the compiler resolves names. So the guard compiles the statement once more, and records each step.
"""

import inspect
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import cache, wraps
from typing import Any

import sqlalchemy as sa
from sqlalchemy.ext.compiler import _dispatcher
from sqlalchemy.sql.elements import _truncated_label

_CLAUSES = {
    "_label_select_column": "output",
    "get_select_precolumns": "distinct",
    "_generate_delimited_and_list": "conditions",
    "group_by_clause": "group_by",
    "order_by_clause": "order_by",
}
"""The compiler's methods for clauses that are not elements, and the kinds of their nodes."""


@dataclass(eq=False, repr=False)
class Node:
    """A rendered element. `kind` is its `__visit_name__`, a value of `_CLAUSES`, "root", "custom" for an
    application's own construct, or "label_name" for a label of which only the name is rendered.
    """

    kind: str
    element: Any
    dialect: sa.Dialect
    parent: Node | None = None
    children: list[Node] = field(default_factory=list)
    sql: str = ""
    name: str | None = None
    """Of a column or a label, or the one that the compiler gives to an output, as in `id AS users_id`."""
    is_qualified: bool = False
    """Whether a column is rendered with its table."""
    literal: str | None = None
    """The value of a parameter as SQL, if `render` was given it, and it is a plain string, integer or boolean."""
    memo: dict[object, Any] = field(default_factory=dict)

    def add(self, kind: str, element: Any) -> Node:
        """Appends a child and returns it."""
        self.children.append(child := Node(kind, element, self.dialect, self))
        return child

    def list_children(self, *kinds: str) -> list[Node]:
        """Returns the children of these kinds."""
        return [child for child in self.children if child.kind in kinds]

    def walk(self) -> Iterator[Node]:
        """Yields this node and all below it, in the order in which they were rendered."""
        pending = [self]
        while pending:
            yield (node := pending.pop())
            pending += reversed(node.children)

    def list_ancestors(self) -> Iterator[Node]:
        """Yields the parent, its parent, and so on."""
        node = self
        while node.parent:
            yield (node := node.parent)


def memoized[T](function: Callable[[Node], T]) -> Callable[[Node], T]:
    """Computes a function once for each node."""

    @wraps(function)
    def look_up(node: Node) -> T:
        if function not in node.memo:
            node.memo[function] = function(node)
        result: T = node.memo[function]
        return result

    return look_up


def render(statement: Any, dialect: sa.Dialect, values: Mapping[str, Any] | None = None, **options: Any) -> Node:
    """Returns the root of a statement's tree. `values` are its parameters, and `options` those of the compiler."""
    root = Node("root", None, dialect)
    compiler: Any = dialect.statement_compiler
    names = _build_recorder(compiler)(root, dialect, statement, **options).bind_names
    if values:
        for node in root.walk():
            if node.kind == "bindparam":
                node.literal = _render_literal(values.get(names.get(node.element)), node.element.type)
    return root


def _render_literal(value: Any, kind: Any) -> str | None:
    """Other types may send different values as the same one."""
    if type(value) is str and type(kind) in (sa.String, sa.Unicode, sa.Text):
        return f"'{value}'"
    if type(value) is bool and type(kind) is sa.Boolean:
        return str(value).lower()
    return str(value) if type(value) is int and type(kind) is sa.Integer else None


@cache
def _build_recorder(base: Any) -> Any:
    def start(compiler: Any, root: Node, *arguments: Any, **options: Any) -> None:
        compiler.qkms_node = root
        base.__init__(compiler, *arguments, **options)

    kinds = {name: name.removeprefix("visit_") for name in dir(base) if name.startswith("visit_")} | _CLAUSES
    methods = {name: _record(getattr(base, name), kind) for name, kind in kinds.items()}
    return type(base.__name__, (base,), methods | {"__init__": start})


def _record(method: Callable[..., Any], kind: str) -> Callable[..., Any]:
    is_clause = kind in _CLAUSES.values()

    def record(compiler: Any, *arguments: Any, **options: Any) -> Any:
        outer = parent = compiler.qkms_node
        element: Any = arguments[0] if arguments else None
        if kind == "label" and parent.kind == "output" and not isinstance(element, sa.ClauseElement):
            parent.name = _render_name(compiler, element.name)
        # One element can pass through several methods, such as visit_binary and visit_in_op_binary.
        if not is_clause and (element is parent.element or not isinstance(element, sa.ClauseElement)):
            return method(compiler, *arguments, **options)
        if (custom := _find_custom(record)) is not None and custom is not element and custom is not parent.element:
            is_open = parent.children and parent.children[-1].element is custom
            parent = parent.children[-1] if is_open else parent.add("custom", custom)
        node = compiler.qkms_node = parent.add(kind, element)
        try:
            node.sql = sql = method(compiler, *arguments, **options)
        finally:
            compiler.qkms_node = outer
        if kind == "label" and options.get("render_label_as_label") is element:
            node.kind = "label_name"
        if kind in ("column", "label"):
            node.name = _render_name(compiler, element.name)
            table = getattr(element, "table", None) if kind == "column" else None
            node.is_qualified = (
                table is not None and table.named_with_column and options.get("include_table", True)
            )
        return sql

    return record


def _render_name(compiler: Any, name: str) -> str:
    return compiler._truncated_identifier("colident", name) if isinstance(name, _truncated_label) else name


def _find_custom(record: Callable[..., Any]) -> Any:
    """Returns the expression whose `@compiles` function is rendering its operands: no method sees it."""
    frame: Any = inspect.currentframe()
    frame = frame.f_back
    while (frame := frame.f_back) and frame.f_code not in (record.__code__, render.__code__):
        element = frame.f_locals["element"] if frame.f_code is _dispatcher.__call__.__code__ else None
        if isinstance(element, sa.ColumnElement):
            return element
    return None
