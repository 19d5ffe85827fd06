"""configuration.md: the TOML files of node, client and KME, from the classes they are read into."""

import dataclasses
import inspect
import json
import re
from collections.abc import Iterator
from pathlib import Path

import msgspec
from msgspec import inspect as mi
from scripts.reference.markdown import code, inline, prose, table
from scripts.reference.source import describe_attribute

from qkms.fs.pem import PemText
from qkms_client import Login, Profile
from qkms_node.config.node import Config
from qkms_qkd.kme.config.network_file import NetworkFile
from qkms_qkd.kme.config.settings import Settings

INTRODUCTION = """\
Nodes, clients and the simulated KME each read one TOML file. An unknown field is an error. A name that ends in
`_ms`, `_s` or `_days` is a time in that unit."""
NODE = """\
`qkms-node check --config FILE` validates the file, and [node.toml](../node.toml) is an example with every field.
Paths are relative to the file, or start with `~`. A *name* has 1 to 63 characters of `a-z0-9._-`, with a letter or
digit at both ends."""
PROFILE = """\
The SDK and `qkms` read the profile from the given path, `$QKMS_PROFILE`, or `~/.config/qkms/profile.toml`. Paths
are relative to the profile; PEM text may take the place of a path. A profile needs `ca`, and either `certificate`,
`private_key` and `endpoints`, or `[login]`. [Environment variables](../develop/login.md#variables) can replace a
profile with a login."""
LOGIN = "Optional. Give exactly one of `token_file`, `token_variable` and `github_audience`."
KME = "The settings of `qkms-kme`. [The simulator](../qkd/simulator.md) has an example."
NETWORK = "The file of `qkms-kme serve --network` describes several KMEs and their links."
HEADER = ("Field", "Type", "Default", "Description")
_PROFILE_TYPES = {
    "endpoints": "table of name to host:port",
    "ca": "path",
    "certificate": "path",
    "private_key": "path",
    "members_file": "path",
    "login": "table",
    "addresses": "list of host:port",
    "token_file": "path",
}
_SCALARS = {bool: "boolean", int: "integer", float: "number", str: "string"}


def render() -> Iterator[str]:
    """Yields the blocks of the page."""
    yield "# Configuration reference"
    yield INTRODUCTION
    yield from ("## Node", NODE, *_render_sections(mi.type_info(Config), "", "node"))
    public = (field for field in dataclasses.fields(Profile) if not field.name.startswith("_"))
    yield from ("## Client profile", PROFILE, table(HEADER, (_describe_profile(Profile, f) for f in public)))
    in_files = (field for field in dataclasses.fields(Login) if field.name != "token")
    yield from ("### `[login]` (profile)", LOGIN, table(HEADER, (_describe_profile(Login, f) for f in in_files)))
    yield from ("## Simulated KME", KME, *_render_sections(mi.type_info(Settings), "", "KME"))
    network = mi.type_info(NetworkFile)
    assert isinstance(network, mi.StructType)
    yield from (
        "## Simulated network",
        NETWORK,
        _render_values(network),
        *_render_sections(network, "", "network"),
    )


def _render_sections(parent: mi.Type, prefix: str, program: str) -> Iterator[str]:
    assert isinstance(parent, mi.StructType)
    for field in parent.fields:
        if (section := _find_section(field.type)) is None:
            continue
        name = prefix + field.encode_name
        repeated = isinstance(field.type, mi.CollectionType)
        yield f"### `{'[' * repeated}[{name}]{']' * repeated}` ({program})"
        # A docstring may begin with its section's name: "[raft] Raft listener and timing."
        text = f"{_strip_name(section.cls.__doc__ or '')} {describe_attribute(parent.cls, field.name)}"
        yield f"{'Required' if field.required else 'Optional'}. {prose(text)}"
        yield _render_values(section)
        yield from _render_sections(section, f"{name}.", program)


def _render_values(section: mi.StructType) -> str:
    values = [each for each in section.fields if _find_section(each.type) is None]
    return table(HEADER, [_describe(section, each) for each in sorted(values, key=lambda f: not f.required)])


def _strip_name(docstring: str) -> str:
    text = re.sub(r"^\[+[\w.]+\]+:? ", "", inspect.cleandoc(docstring))
    return text[:1].upper() + text[1:]


def _find_section(kind: mi.Type) -> mi.StructType | None:
    if isinstance(kind, mi.UnionType):
        return _find_section(kind.types[0])
    if isinstance(kind, mi.CollectionType):
        return _find_section(kind.item_type)
    return kind if isinstance(kind, mi.StructType) else None


def _describe(section: mi.StructType, field: mi.Field) -> tuple[str, ...]:
    default = field.default if field.default_factory is msgspec.NODEFAULT else field.default_factory()
    return (
        code(field.encode_name),
        _format_type(field.type),
        "required" if field.required else _format_value(default),
        inline(describe_attribute(section.cls, field.name)),
    )


def _describe_profile(owner: type, field: dataclasses.Field[object]) -> tuple[str, ...]:
    required = field.default is dataclasses.MISSING or isinstance(field.default, PemText)
    return (
        code(field.name),
        _PROFILE_TYPES.get(field.name) or _SCALARS[type(field.default)],
        ("required" if field.name in ("ca", "addresses") else "required without `[login]`")
        if required
        else _format_value(field.default),
        inline(describe_attribute(owner, field.name)),
    )


def _format_value(value: object) -> str:
    return "unset" if value is None else code(json.dumps(value))


def _format_type(kind: mi.Type) -> str:
    match kind:
        case mi.UnionType():
            return " or ".join(_format_type(each) for each in kind.types if not isinstance(each, mi.NoneType))
        case mi.LiteralType():
            return " or ".join(map(_format_value, kind.values))
        case mi.CollectionType():
            return f"list of {_format_type(kind.item_type)}"
        case mi.TupleType():
            return f"[{', '.join(map(_format_type, kind.item_types))}]"
        case mi.DictType():
            return f"table of {_format_type(kind.key_type)} to {_format_type(kind.value_type)}"
        case mi.IntType() | mi.FloatType():
            limits = {"≥": kind.ge, ">": kind.gt, "≤": kind.le, "<": kind.lt, "multiple of": kind.multiple_of}
            parts = [f"{sign}\N{NO-BREAK SPACE}{limit:,}" for sign, limit in limits.items() if limit is not None]
            return ", ".join(["integer" if isinstance(kind, mi.IntType) else "number", *parts])
        case mi.StrType():
            examples = {"host:port": "localhost:1", "name": "node-1", "URL": "https://localhost"}
            return next((n for n, text in examples.items() if re.search(kind.pattern or "^$", text)), "string")
        case mi.BoolType():
            return "boolean"
        case mi.CustomType() if kind.cls is Path:
            return "path"
    raise TypeError(f"{__name__} cannot describe {kind}")
