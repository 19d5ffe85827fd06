"""Reads from the source what objects lack at run time: docstrings of attributes, and annotations as written."""

import sys
from functools import cache
from pathlib import Path
from typing import Any

import griffe


def find_definition(thing: Any) -> Any:
    """Returns griffe's model of a class or function."""
    return parse_module(thing.__module__)[thing.__qualname__]


@cache
def parse_module(name: str) -> griffe.Module:
    """Returns griffe's model of an imported module."""
    path = Path(sys.modules[name].__file__ or "")
    extensions = griffe.Extensions()  # the default ones would replace the fields of a dataclass with an __init__
    return griffe.visit(name, path, path.read_text(encoding="utf-8"), extensions=extensions)


def list_own_bases(kind: type) -> list[type]:
    """Returns a class and those of its bases that belong to qkms, in the order of method resolution."""
    return [base for base in kind.__mro__ if base.__module__.startswith("qkms")]


def read_docstring(definition: griffe.Object) -> str:
    """Returns the docstring of a definition, or an empty string."""
    return definition.docstring.value if definition.docstring else ""


def describe_attribute(kind: type, name: str) -> str:
    """Returns the docstring of an attribute, which may be inherited."""
    definitions = (find_definition(base).members.get(name) for base in list_own_bases(kind))
    return next((read_docstring(each) for each in definitions if each is not None), "")
