"""Replaces functions and classes for the length of a run, so that the product needs no switch for simulation."""

import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import cache
from types import FunctionType, ModuleType
from typing import Any

PRODUCT = ("qkms", "qkms_node", "qkms_client", "qkms_qkd")
_MISSING = object()


class Patches(ExitStack):
    """Undoes all replacements on exit."""

    def patch(self, owner: object, name: str, value: object) -> None:
        """Replaces one attribute."""
        own = getattr(owner, "__dict__", {}).get(name, _MISSING)
        if own is _MISSING and isinstance(owner, type):
            self.callback(delattr, owner, name)
        else:
            self.callback(setattr, owner, name, getattr(owner, name) if own is _MISSING else own)
        setattr(owner, name, value)

    def substitute(self, original: object, replacement: object, where: Callable[[object], bool] = bool) -> None:
        """Replaces `original` in every loaded module of the product: as a global, and as a default argument.

        `where` selects among the modules and functions that refer to it.
        """
        modules = tuple(module for name, module in sys.modules.items() if name.partition(".")[0] in PRODUCT)
        for owner, name in _find_references(modules, original):
            if not where(owner):
                continue
            value: object = replacement
            if isinstance(owner, FunctionType):
                value = tuple(replacement if each is original else each for each in owner.__defaults__ or ())
            self.patch(owner, name, value)


@cache
def _find_references(modules: tuple[ModuleType, ...], original: Any) -> list[tuple[object, str]]:
    found: list[tuple[object, str]] = []
    for module in modules:
        found += [(module, name) for name, value in vars(module).items() if value is original]
        found += [
            (function, "__defaults__")
            for function in _list_functions(module)
            if any(each is original for each in function.__defaults__ or ())
        ]
    return found


def _list_functions(module: ModuleType) -> Iterator[FunctionType]:
    for value in vars(module).values():
        for member in vars(value).values() if type(value) is type else (value,):
            if type(member) is FunctionType and member.__module__ == module.__name__:
                yield member
