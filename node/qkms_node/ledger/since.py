"""Lets a field declare the cluster version that added it, in a command or in any record that a command carries.

    class PromoteMember(Mutation, frozen=True, tag="promote_member"):
        node_id: str
        needs_root: Annotated[bool | UnsetType, Since(7)] = UNSET

With `needs_root`, this command is proposed only once the cluster has version 7. Without it, the field is not
encoded, and older nodes can read the command. A field that is as old as its command needs no declaration.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import cache
from typing import Annotated, Any, get_args, get_origin

from msgspec import Struct, structs


@dataclass(frozen=True)
class Since:
    """Any value but the field's default needs this cluster version. With `when`, only the values it selects do."""

    version: int
    when: Callable[[Any], bool] | None = None

    def find_version(self, value: object) -> int:
        return self.version if self.when is None or self.when(value) else 1


@dataclass(frozen=True)
class SinceByValue:
    """Each value of the field has its own cluster version, which the function returns."""

    find_version: Callable[[Any], int]


@dataclass(frozen=True)
class _Field:
    name: str
    default: object
    declarations: tuple[Since | SinceByValue, ...]


def find_version_of_fields(value: object) -> int:
    """Returns the highest cluster version that a field needs, in a struct and in all that it contains."""
    version = 1
    if isinstance(value, Struct):
        for field in _list_fields(type(value)):
            content = getattr(value, field.name)
            if content != field.default:
                declared = (each.find_version(content) for each in field.declarations)
                version = max(version, find_version_of_fields(content), *declared)
    elif isinstance(value, tuple | list | dict):
        items: Iterable[object] = value.values() if isinstance(value, dict) else value
        version = max(map(find_version_of_fields, items), default=1)
    return version


@cache
def _list_fields(kind: type[Struct]) -> tuple[_Field, ...]:
    """Returns the fields that have a declaration or can contain one. Every proposal reads only these."""
    return tuple(
        _Field(field.name, field.default, _list_declarations(field.type))
        for field in structs.fields(kind)
        if _list_declarations(field.type) or _contains_declarations(field.type)
    )


def _list_declarations(hint: object) -> tuple[Since | SinceByValue, ...]:
    metadata = get_args(hint)[1:] if get_origin(hint) is Annotated else ()
    return tuple(each for each in metadata if isinstance(each, Since | SinceByValue))


def _contains_declarations(hint: object) -> bool:
    if isinstance(hint, Since | SinceByValue):
        raise TypeError(f"{hint} is inside the type of a field; annotate the whole type with it")
    if isinstance(hint, type) and issubclass(hint, Struct):
        return bool(_list_fields(hint))
    return any(map(_contains_declarations, get_args(hint)))
