"""Reads the options of `join` that override inherited settings, and finds fields by their dotted names. Pure."""

import tomllib
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

import msgspec
from msgspec import inspect

from qkms.fs.paths import configured_path
from qkms.fs.redaction import redact
from qkms_node.config.inheritance import is_inherited
from qkms_node.config.node import Config
from qkms_node.setup.join_input import JoinFailed

Table = dict[str, Any]


def parse_overrides(texts: Sequence[str]) -> dict[str, Any]:
    """Reads each `SECTION.FIELD=VALUE`; returns the values by dotted name. Raises JoinFailed."""
    overrides = {}
    for text in texts:
        name, equals, value = text.partition("=")
        kind = find_type(name)
        if not equals or kind is None or _find_section(kind) is not None:
            raise JoinFailed(
                f"--set: {redact(name)!r} is no field of node.toml; write SECTION.FIELD=VALUE, such as "
                "integrations.vault.listen=10.0.0.4:8200"
            )
        if not (is_inherited(name) or name == "enrol.address"):
            raise JoinFailed(f"--set: {name} is not inherited; use its own option, or edit node.toml afterwards")
        overrides[name] = _parse_value(name, kind, value)
    return overrides


def find_type(name: str) -> Any:
    """Returns the annotation of the field or section of Config with this dotted name, or None."""
    kind: Any = Config
    for part in name.split("."):
        section = _find_section(kind)
        fields = {field.name: field.type for field in msgspec.structs.fields(section)} if section else {}
        if (kind := fields.get(part)) is None:
            return None
    return kind


def walk(table: Table, section: Any = Config, prefix: str = "") -> Iterator[tuple[str, Table, str, Any]]:
    """Yields each value of a table of settings: its dotted name, its table and key there, and its annotation.

    Raises JoinFailed for a field that this release lacks.
    """
    kinds = {field.name: field.type for field in msgspec.structs.fields(section)}
    for key, value in list(table.items()):
        if key not in kinds:
            raise JoinFailed(
                f"the cluster's nodes set {prefix}{key}, which this release lacks; join with their release, or "
                "leave out the duty that has it (--without)"
            )
        inner = _find_section(kinds[key], in_lists=True)
        if inner is None:
            yield f"{prefix}{key}", table, key, kinds[key]
            continue
        for item in value if isinstance(value, list) else [value]:
            if not isinstance(item, dict):
                raise JoinFailed(f"the cluster sent a value in place of the section {prefix}{key}")
            yield from walk(item, inner, f"{prefix}{key}.")


def is_path(kind: Any) -> bool:
    """Whether a field with this annotation names a file or folder."""
    return any(isinstance(each, inspect.CustomType) and each.cls is Path for each in _list_options(kind))


def put(table: Table, name: str, value: Any) -> None:
    """Sets the field with this dotted name, and creates its sections."""
    *sections, field = name.split(".")
    for section in sections:
        table = table.setdefault(section, {})
    table[field] = value


def take(table: Table, name: str) -> Any:
    """Removes and returns the field or section with this dotted name, or None. Sections that are left empty go."""
    first, _, rest = name.partition(".")
    if not rest:
        return table.pop(first, None)
    taken = take(table.get(first, {}), rest)
    if first in table and not table[first]:
        del table[first]
    return taken


def convert(value: Any, kind: Any) -> Any:
    """Validates a value against an annotation of the configuration. Raises msgspec.ValidationError."""
    return msgspec.convert(value, kind, dec_hook=lambda _, text: configured_path(Path(), text))


def _parse_value(name: str, kind: Any, text: str) -> Any:
    """A value is TOML, but a string needs no quotes."""
    candidates = [text]
    with suppress(ValueError, RecursionError):
        candidates.insert(0, tomllib.loads(f"value = {text}")["value"])
    problems = []
    for candidate in candidates:
        try:
            convert(candidate, kind)
        except msgspec.ValidationError as error:
            problems.append(str(error).replace(text, redact(text)))
        else:
            return candidate
    raise JoinFailed(f"--set {name}: {problems[0]}")


def _list_options(kind: Any) -> list[inspect.Type]:
    info = inspect.type_info(kind)
    return list(info.types) if isinstance(info, inspect.UnionType) else [info]


def _find_section(kind: Any, *, in_lists: bool = False) -> Any:
    for each in _list_options(kind):
        inner = each.item_type if in_lists and isinstance(each, inspect.VarTupleType) else each
        if isinstance(inner, inspect.StructType):
            return inner.cls
    return None
