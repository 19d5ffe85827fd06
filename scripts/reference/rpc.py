"""rpc.md: the gRPC services, messages and enums, from protoc's descriptors and the comments in them."""

import re
import tempfile
import textwrap
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cache
from pathlib import Path

from google.protobuf import descriptor_pb2 as pb
from scripts.generate_stubs import run_protoc
from scripts.reference.markdown import code, inline, link, prose, table

INTRODUCTION = """\
The package `qkms.v1`, from the files in `proto/qkms/v1/`. [Calling the gRPC API](../develop/grpc.md) covers stubs,
retries, deadlines, and the errors that every method can return. Each method lists:

| Property | Meaning |
| --- | --- |
| Kind | read or write; a client keeps calls with secrets [in its site](../operate/clients-in-sites.md) |
| Action | the [action](actions.md) that a policy must allow |
| Idempotency | what makes a retry safe; "read" changes nothing |
| Consistency | the state that the response [is based on](../internals/consistency.md) |
| Errors | its own [error codes](errors.md), besides the common ones |

These fields mean the same in every message:

| Field | Meaning |
| --- | --- |
| `request_id` | a UUID from the caller, the same in every retry of a mutation |
| `replayed` | the mutation had taken effect before, and this is its original response |
| `consistency` | how fresh the read must be |
| `header` | the node and state that the response comes from |
| `etag` | changes with the record; in a request, the call fails if the record has another one |
| `page_size` | items in a page: 100 by default, at most 1,000 |
| `page_token`, `next_page_token` | selects the next page; empty for the first page, and after the last |"""
_PROPERTY = re.compile(r"^(Kind|Action|Idempotency|Consistency|Errors): ", re.MULTILINE)
Comments = dict[tuple[int, ...], str]
"""By the path of an element: the numbers of descriptor.proto's fields, and indexes into the repeated ones."""


@dataclass(frozen=True)
class Method:
    """An RPC, with its comment split into the description and properties such as `Action: ...`."""

    descriptor: pb.MethodDescriptorProto
    description: str
    properties: dict[str, str]


def render() -> Iterator[str]:
    """Yields the blocks of the page."""
    yield "# gRPC reference"
    yield INTRODUCTION
    services = [file for file in _compile() if file.service]
    rows = [(link(f.service[0].name), ", ".join(link(m.name) for m in f.service[0].method)) for f in services]
    yield table(("Service", "Methods"), rows)
    for file in services:
        yield f"## {file.service[0].name}"
        yield prose(_read_comments(file)[(file.PACKAGE_FIELD_NUMBER,)])
        for method in _list_methods(file):
            yield from _render_method(method)
    yield "## Messages"
    for name, blocks in sorted(_render_messages().items()):
        if name not in _list_inlined():
            yield from (f"### {name}", *blocks)
    yield "## Enums"
    for name, blocks in sorted(_render_enums().items()):
        yield from (f"### {name}", *blocks)


def list_methods() -> list[Method]:
    """Returns the methods of all services."""
    return [method for file in _compile() if file.service for method in _list_methods(file)]


@cache
def _compile() -> list[pb.FileDescriptorProto]:
    with tempfile.TemporaryDirectory() as folder:
        output = Path(folder) / "descriptors"
        run_protoc(f"--descriptor_set_out={output}", "--include_source_info")
        files = pb.FileDescriptorSet.FromString(output.read_bytes()).file
    first = ["qkms/v1/key.proto", "qkms/v1/crypto.proto", "qkms/v1/session.proto"]
    ours = [file for file in files if file.package == "qkms.v1"]
    return sorted(ours, key=lambda file: (first.index(file.name) if file.name in first else len(first), file.name))


def _read_comments(file: pb.FileDescriptorProto) -> Comments:
    return {
        tuple(each.path): textwrap.dedent(each.leading_comments or each.trailing_comments)
        for each in file.source_code_info.location
    }


def _list_methods(file: pb.FileDescriptorProto) -> Iterator[Method]:
    comments = _read_comments(file)
    [service] = file.service
    for number, method in enumerate(service.method):
        text, *parts = _PROPERTY.split(comments[file.SERVICE_FIELD_NUMBER, 0, service.METHOD_FIELD_NUMBER, number])
        yield Method(method, text, dict(zip(parts[::2], parts[1::2], strict=True)))


def _render_method(method: Method) -> Iterator[str]:
    rpc = method.descriptor
    yield f"### {rpc.name}"
    yield prose(method.description)
    lines = [f"- **{name}:** {inline(text)}" for name, text in method.properties.items()]
    yield "\n".join(re.sub(r"\b[A-Z]{2}[A-Z_]+\b", r"`\g<0>`", line) for line in lines)
    for title, message, streams in (
        ("Request", _short(rpc.input_type), rpc.client_streaming),
        ("Response", _short(rpc.output_type), rpc.server_streaming),
    ):
        text, fields = _render_messages()[message]
        yield f"**{title}:** {'a stream of ' * streams}{code(message)}{'' if fields else ', which is empty'}."
        yield from (text, fields)


@cache
def _list_inlined() -> dict[str, str]:
    """Returns the requests and responses, each with the method under which it stands."""
    rpcs = [method.descriptor for method in list_methods()]
    return {_short(message): rpc.name for rpc in rpcs for message in (rpc.input_type, rpc.output_type)}


@cache
def _render_messages() -> dict[str, tuple[str, str]]:
    rendered = {}
    for file in _compile():
        comments = _read_comments(file)
        for number, message in enumerate(file.message_type):
            assert all(each.options.map_entry for each in message.nested_type), "nested types are not supported"
            path = (file.MESSAGE_TYPE_FIELD_NUMBER, number)
            rows = [
                (code(f.name), _format_field(message, f), inline(comments[*path, message.FIELD_FIELD_NUMBER, n]))
                for n, f in enumerate(message.field)
            ]
            rendered[message.name] = prose(comments[path]), table(("Field", "Type", "Description"), rows)
    return rendered


def _render_enums() -> dict[str, tuple[str, str]]:
    rendered = {}
    for file in _compile():
        comments = _read_comments(file)
        for number, enum in enumerate(file.enum_type):
            path = (file.ENUM_TYPE_FIELD_NUMBER, number)
            rows = [
                (code(value.name), str(value.number), inline(comments[*path, enum.VALUE_FIELD_NUMBER, n]))
                for n, value in enumerate(enum.value)
            ]
            rendered[enum.name] = prose(comments[path]), table(("Value", "Number", "Description"), rows)
    return rendered


def _format_field(message: pb.DescriptorProto, field: pb.FieldDescriptorProto) -> str:
    for entry in message.nested_type:
        if field.type_name.endswith(f".{message.name}.{entry.name}"):
            return "map of {} to {}".format(*map(_format_type, entry.field))
    if field.label == field.LABEL_REPEATED:
        return f"repeated {_format_type(field)}"
    if field.proto3_optional:
        return f"optional {_format_type(field)}"
    if field.HasField("oneof_index"):
        return f"{_format_type(field)}, in oneof {code(message.oneof_decl[field.oneof_index].name)}"
    return _format_type(field)


def _format_type(field: pb.FieldDescriptorProto) -> str:
    name = _short(field.type_name)
    if not name:
        return code(field.Type.Name(field.type).removeprefix("TYPE_").lower())
    if name.startswith("."):
        return code(name.lstrip(".").removeprefix("google.protobuf."))
    return f"[{code(name)}](#{_list_inlined().get(name, name).lower()})"


def _short(name: str) -> str:
    return name.removeprefix(".qkms.v1.")
