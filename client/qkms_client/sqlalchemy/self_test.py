"""Tests the guard against the installed SQLAlchemy, once, before the first statement with an encrypted column.

The guard reads private attributes of SQLAlchemy and overrides private methods of its compiler. If one of them
changes, the guard may see less without any error, and a query would compare ciphertexts or store plaintext. So
each of them has a statement here whose verdict depends on it. No database or cluster is called.
"""

from collections.abc import Callable, Iterator
from functools import cache
from importlib import import_module
from typing import Any, NoReturn

import sqlalchemy as sa
from sqlalchemy.exc import InvalidRequestError
from sqlalchemy.ext.compiler import compiles

from qkms_client.sqlalchemy.columns import EncryptedString
from qkms_client.sqlalchemy.rendering import render

Judge = Callable[[Any], bool]
"""Returns whether the guard allows a compiled statement."""


class _Custom(sa.ColumnElement[Any]):
    """An application's own construct, which no method of the compiler sees."""

    inherit_cache = False

    def __init__(self, operand: Any) -> None:
        self.operand = operand


@compiles(_Custom)
def _compile_custom(element: _Custom, compiler: Any, **options: Any) -> str:
    return f"lower({compiler.process(element.operand, **options)})"


def require_working_guard(allows: Judge, dialect: sa.Dialect) -> None:
    """Raises InvalidRequestError, at every call, if the guard misjudges a known statement."""
    database = {"postgresql": "postgresql", "mysql": "mysql", "mariadb": "mysql"}.get(dialect.name, "sqlite")
    if problem := _find_problem(allows, database):
        raise InvalidRequestError(
            f"encrypted columns are not safe with SQLAlchemy {sa.__version__}: {problem}. The statement was not "
            "run; upgrade qkms, or install an earlier SQLAlchemy"
        )


@cache
def _find_problem(allows: Judge, database: str) -> str:
    module = import_module(f"sqlalchemy.dialects.{database}")
    try:
        dialect = module.dialect()
        for name, is_allowed, statement in _list_cases(module.insert):
            if allows(statement.compile(dialect=dialect)) != is_allowed:
                return f"the guard {'refuses' if is_allowed else 'allows'} {name}"
        nodes = render(sa.select(sa.column("a").label(None)), dialect).walk()
        if [node.name for node in nodes if node.kind == "label"] != ["a_1"]:
            return "the guard misreads anonymous labels"
        first, second = (sa.cast(sa.null(), _build_type(name))._generate_cache_key() for name in "ab")
        if first is not None and first == second:
            return "its cache confuses the types of two columns"
    except Exception as error:
        return f"the guard fails with {type(error).__name__}: {error}"
    return ""


def _list_cases(upsert: Callable[[sa.Table], Any]) -> Iterator[tuple[str, bool, Any]]:
    table = sa.Table(
        "qkms_self_test",
        sa.MetaData(),
        sa.Column("id", sa.Integer, primary_key=True),
        sa.Column("plain", sa.String),
        sa.Column("secret", _build_type("secret")),
    )
    key, plain, secret = table.c
    rows = sa.select(key, secret)
    computed = sa.func.lower(plain)
    renamed = rows.cte().alias()
    anonymous = sa.select(key, secret.label(None)).subquery()
    variant = sa.String().with_variant(_build_type("variant"), "sqlite", "postgresql", "mysql")
    yield "a plain SELECT", True, rows.order_by(key)
    yield "an assigned value", True, table.update().values({secret: "value"})
    yield "DISTINCT with the primary key", True, rows.distinct()
    yield "DISTINCT within one row", True, sa.select(secret).where(key == 1).distinct()
    yield "DISTINCT over the alias of a CTE", True, sa.select(renamed).distinct()
    yield "DISTINCT over an anonymous label", True, sa.select(anonymous).distinct()
    yield "GROUP BY with the primary key", True, rows.group_by(key, secret)
    yield "ORDER BY after the primary key", True, rows.order_by(key, secret)
    yield "a UNION with NULL", True, sa.union_all(sa.select(secret), sa.select(sa.literal(None)))
    yield "a cast to bytes", True, sa.select(sa.cast(secret, sa.LargeBinary))
    yield "ORDER BY", False, rows.order_by(secret)
    yield "GROUP BY", False, sa.select(secret).group_by(secret)
    yield "DISTINCT", False, sa.select(secret).distinct()
    yield "a function", False, rows.where(sa.func.lower(secret) == plain)
    yield "a custom construct", False, sa.select(key).where(_Custom(secret).is_(None))
    yield "a selected custom construct", False, sa.select(key, _Custom(secret))
    yield "ORDER BY a variant", False, sa.select(sa.null()).order_by(sa.column("other", variant))
    yield "a UNION with plaintext", False, sa.union_all(sa.select(secret), sa.select(plain))
    yield "an assigned expression", False, table.update().values(secret=computed)
    yield "an ordered assignment", False, table.update().ordered_values((secret, computed))
    yield "an expression among several rows", False, table.insert().values([{"secret": sa.func.lower("a")}] * 2)
    yield "INSERT from SELECT", False, table.insert().from_select(["secret"], sa.select(plain))
    insert = upsert(table)
    if hasattr(insert, "on_duplicate_key_update"):
        yield "an upsert", False, insert.on_duplicate_key_update(secret=plain)
    else:
        yield "an upsert", False, insert.on_conflict_do_update(index_elements=[key], set_={secret: plain})


def _build_type(name: str) -> EncryptedString:
    return EncryptedString(_refuse_call, "self-test", name=name)


def _refuse_call() -> NoReturn:
    raise AssertionError("the self-test only compiles")
