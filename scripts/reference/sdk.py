"""sdk.md: the public names of the Python SDK, and every class that their signatures lead to."""

import inspect
import re
import sys
from collections.abc import Iterator
from enum import Enum
from functools import cache
from types import ModuleType
from typing import Any

import griffe
from scripts.reference.docstrings import render_docstring
from scripts.reference.markdown import code, fence, inline, prose, table
from scripts.reference.source import find_definition, list_own_bases, parse_module, read_docstring

import qkms_client
from qkms_client import batch, errors, jwt, key_objects, sqlalchemy, testing, types

INTRODUCTION = """\
The package `qkms_client`; the [SDK guide](../develop/sdk.md) shows how to use it. `AsyncClient` has the methods of
`Client` as coroutines, and its iterators and context managers are asynchronous. `AsyncKeyWatch` and
`AsyncLeasedKey` differ from their blocking forms in the same way. `Octets` stands for `bytes`, `bytearray` or
`memoryview`."""
MODULES = (qkms_client, types, batch, testing, errors, key_objects, jwt, sqlalchemy)
WIDTH = 88
Members = dict[str, tuple[type, Any]]
"""By name: the class that defines a member, and griffe's model of it."""


def render() -> Iterator[str]:
    """Yields the blocks of the page."""
    yield "# SDK reference"
    yield INTRODUCTION
    yield from _render_client()
    twin = qkms_client.AsyncClient
    assert _list_members(twin).keys() == _list_members(qkms_client.Client).keys()
    yield from ("## AsyncClient", _format_constructor(twin), prose(twin.__doc__))
    yield "## Functions and constants"
    for name, thing in _list_exports(qkms_client).items():
        if inspect.isfunction(thing):
            yield from _render_function(f"### {name}", find_definition(thing))
        elif not inspect.isclass(thing):
            yield from (f"### {name}", prose(read_docstring(parse_module(type(thing).__module__)[name])))
    yield from ("## Batch items", prose(batch.__doc__))
    for name, thing in _list_exports(batch).items():
        if inspect.isfunction(thing):
            yield from _render_function(f"### batch.{name}", find_definition(thing))
    classes = list(_find_classes())
    yield from ("## Testing", prose(testing.__doc__))
    for kind in _list_exports(testing).values():
        yield from _render_class(kind)
        classes.remove(kind)
    for module in (key_objects, jwt, sqlalchemy):
        yield from (f"## {module.__name__}", prose(module.__doc__))
        for name, thing in _list_exports(module).items():
            if inspect.isfunction(thing):
                yield from _render_function(f"### {name}", find_definition(thing))
            else:
                yield from _render_class(thing)
                classes.remove(thing)
    yield "## Classes and records"
    yield "The [gRPC reference](rpc.md#messages) describes the fields and enum values of the same names."
    for kind in classes:
        if not issubclass(kind, Enum):
            yield from _render_class(kind)
    yield "## Enumerations"
    for kind in classes:
        if issubclass(kind, Enum):
            yield from _render_class(kind)
    yield from ("## Exceptions", "[Errors](errors.md) lists all classes. These have members of their own.")
    for kind in sorted(_list_errors(), key=lambda each: each is not errors.QkmsError):
        yield from _render_class(kind, inherited=False)


def _render_client() -> Iterator[str]:
    client = qkms_client.Client
    members = _list_members(client)
    yield from ("## Client", _format_constructor(client), render_docstring(client.__doc__))
    yield _format_attributes(members)
    # A base class holds the methods of one subject, and its docstring says what they have in common.
    subjects = {
        base: methods
        for base in list_own_bases(client)
        if (methods := [each for owner, each in members.values() if owner is base and each.is_function])
    }
    titles = {base: base.__module__.rpartition(".")[2] for base in subjects}
    rows = [
        (titles[base], ", ".join(f"[{code(each.name)}](#client{each.name})" for each in methods))
        for base, methods in subjects.items()
    ]
    yield table(("Subject", "Methods"), rows)
    for base, methods in subjects.items():
        yield f"### Methods: {titles[base]}"
        yield "" if base is client else prose(base.__doc__)
        for method in methods:
            yield from _render_function(f"#### Client.{method.name}", method)


def _render_class(kind: type, *, inherited: bool = True) -> Iterator[str]:
    members = {name: each for name, each in _list_members(kind).items() if inherited or each[0] is kind}
    yield f"### {kind.__name__}"
    homes = [module.__name__ for module in MODULES if kind in _list_exports(module).values()]
    yield f"`from {homes[0]} import {kind.__name__}`" if homes else ""
    yield "" if not homes or issubclass(kind, Exception) else _format_constructor(kind)
    yield prose(read_docstring(find_definition(kind)))
    yield _format_attributes(members)
    for name, (_, member) in members.items():
        if member.is_function:
            yield from _render_function(f"#### {kind.__name__}.{name}", member)


def _render_function(heading: str, function: griffe.Function) -> Iterator[str]:
    yield heading
    decorators = "".join(f"@{label}\n" for label in ("classmethod", "staticmethod") if label in function.labels)
    if any(str(each.value) == "contextmanager" for each in function.decorators):
        decorators += "@contextmanager\n"
    name = f"{decorators}{'async ' * ('async' in function.labels)}def {function.name}"
    yield fence(_format_signature(name, function, f" -> {function.returns}"), "python")
    yield render_docstring(read_docstring(function))


def _format_constructor(kind: type) -> str:
    for base in list_own_bases(kind):
        if constructor := find_definition(base).members.get("__init__"):
            signature = fence(_format_signature(kind.__name__, constructor), "python")
            return f"{signature}\n\n{prose(read_docstring(constructor))}".strip()
    return ""


def _format_signature(name: str, function: griffe.Function, returns: str = "") -> str:
    parts: list[str] = []
    stars = {griffe.ParameterKind.var_positional: "*", griffe.ParameterKind.var_keyword: "**"}
    for each in function.parameters:
        if each.kind is griffe.ParameterKind.keyword_only and not any(part[0] == "*" for part in parts):
            parts.append("*")
        if each.name not in ("self", "cls"):
            star = stars.get(each.kind, "") if each.kind else ""
            default = "" if star or each.default is None else f" = {each.default}"
            parts.append(f"{star}{each.name}: {each.annotation}{default}")
    line = f"{name}({', '.join(parts)}){returns}"
    if len(line.splitlines()[-1]) <= WIDTH:
        return line
    return "\n".join([f"{name}(", *(f"    {part}," for part in parts), f"){returns}"])


def _format_attributes(members: Members) -> str:
    rows = [
        (
            code(name),
            _link_type(_find_annotation(owner, each)),
            _format_default(owner, each),
            inline(read_docstring(each)),
        )
        for name, (owner, each) in members.items()
        if each.is_attribute
    ]
    return table(("Name", "Type", "Default", "Description"), rows)


def _find_annotation(owner: type, attribute: griffe.Attribute) -> str:
    """Returns an attribute's annotation, or else that of the constructor's parameter with its name."""
    parameters = getattr(find_definition(owner).members.get("__init__"), "parameters", ())
    candidates = [attribute, *(each for each in parameters if each.name == attribute.name)]
    return next((str(each.annotation) for each in candidates if each.annotation), "")


def _format_default(owner: type, attribute: griffe.Attribute) -> str:
    default = vars(owner).get(attribute.name)
    plain = attribute.name in vars(owner) and type(default) in (type(None), bool, int, float, str, bytes, tuple)
    return code(repr(default)) if plain else ""


def _link_type(annotation: str) -> str:
    names = {kind.__name__ for kind in _find_classes()}
    known = [word for word in re.findall(r"\w+", annotation) if word in names]
    return f"[{code(annotation)}](#{known[0].lower()})" if known else annotation and code(annotation)


def _list_exports(module: ModuleType) -> dict[str, Any]:
    """Returns the names in `__all__`, or else the public ones that the module defines."""
    defined = [name for name, each in vars(module).items() if getattr(each, "__module__", "") == module.__name__]
    return {name: getattr(module, name) for name in getattr(module, "__all__", defined) if name[0] != "_"}


def _list_members(kind: type) -> Members:
    members: Members = {}
    hooks = {name for base in kind.__mro__ if base.__module__.startswith("sqlalchemy") for name in vars(base)}
    for base in list_own_bases(kind):
        for name, member in find_definition(base).members.items():
            if not name.startswith("_") and not member.is_alias and name not in hooks:
                members.setdefault(name, (base, member))
    return members


def _list_errors() -> list[type]:
    """Returns the bases of other errors, and the errors that have more than a code, a category and advice."""
    kinds = [
        each for each in _list_exports(errors).values() if inspect.isclass(each) and issubclass(each, Exception)
    ]
    usual = {"default_reason", "category", "advice"}
    return [k for k in kinds if find_definition(k).members.keys() - usual or k not in errors.BY_REASON.values()]


@cache
def _find_classes() -> tuple[type, ...]:
    exported = [thing for module in MODULES for thing in _list_exports(module).values()]
    pending = [thing for thing in exported if inspect.isclass(thing)]
    seen = set()
    while pending:
        kind = pending.pop()
        if kind in seen or kind.__name__.startswith("Async"):
            continue
        seen.add(kind)
        # The fields of these two are for the client alone.
        for owner, member in (
            () if kind in (batch.Item, qkms_client.PendingSession) else _list_members(kind).values()
        ):
            parameters = [each.annotation for each in getattr(member, "parameters", ())]
            for word in re.findall(r"\w+", " ".join(map(str, [member.annotation, *parameters]))):
                thing = vars(sys.modules[owner.__module__]).get(word)
                if (
                    inspect.isclass(thing)
                    and thing.__module__.startswith("qkms")
                    and "_pb2" not in thing.__module__
                ):
                    pending.append(thing)
    chosen = [kind for kind in seen if kind is not qkms_client.Client and not issubclass(kind, Exception)]
    return tuple(sorted(chosen, key=lambda kind: (kind.__name__, kind.__module__)))
