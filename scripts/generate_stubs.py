"""Generates the Python stubs of all .proto files next to their sources, and the table of `qkms.rpc_facts`.

`--check` generates them in a temporary folder, and exits with status 1 and the file names when the committed stubs
differ.

The stubs must load with every protobuf that pyproject.toml allows. The modules that protoc writes refuse a runtime
older than protoc itself, which may use new features of the language. So this script writes the `_pb2.py` modules,
in the form that protoc 3.20 wrote and that later runtimes still load: a serialized descriptor and two calls. It
accepts only proto3, whose descriptors all of them understand.

The `_pb2_grpc.py` modules refuse a grpcio older than their generator. This script writes the lowest grpcio
of pyproject.toml into that check, and test_lowest_versions.py calls the stubs with it.
"""

import filecmp
import re
import sys
import sysconfig
import tempfile
import tomllib
from collections.abc import Iterator, Sequence
from importlib import resources
from pathlib import Path

import click
from google.protobuf.descriptor_pb2 import FileDescriptorProto, FileDescriptorSet, ServiceDescriptorProto
from google.rpc import status_pb2
from grpc_tools import protoc
from packaging.requirements import Requirement
from packaging.version import Version

from qkms.rpc_facts import Kind

PROTO_ROOT = Path(__file__).resolve().parent.parent / "proto"
SUFFIXES = ("_pb2.py", "_pb2.pyi", "_pb2_grpc.py", "_pb2_grpc.pyi", "rpc_table.py")
MODULE = '''\
# Generated from {source} by scripts/generate_stubs.py. DO NOT EDIT!
"""Generated protocol buffer code."""
from google.protobuf import descriptor_pool as _descriptor_pool
from google.protobuf.internal import builder as _builder
{imports}
DESCRIPTOR = _descriptor_pool.Default().AddSerializedFile({descriptor!r})

_builder.BuildMessageAndEnumDescriptors(DESCRIPTOR, globals())
_builder.BuildTopDescriptorsAndMessages(DESCRIPTOR, {name!r}, globals())
'''
TABLE = '''\
# Generated from the comments in the .proto files by scripts/generate_stubs.py. DO NOT EDIT!
"""The facts of each RPC, by its name in audit records and metrics."""
from qkms.rpc_facts import Kind, RpcFacts

RPCS = {{
{rows}}}
'''
KINDS = "|".join(kind.value for kind in Kind)


def generate(target: Path) -> None:
    programs = Path(sysconfig.get_path("scripts"))
    with tempfile.TemporaryDirectory() as folder:
        descriptors = Path(folder) / "descriptors"
        run_protoc(
            f"--descriptor_set_out={descriptors}",
            "--include_source_info",
            *(f"--plugin={programs}/protoc-gen-{plugin}" for plugin in ("mypy", "mypy_grpc")),
            *(f"--{plugin}_out=quiet:{target}" for plugin in ("mypy", "mypy_grpc")),
            f"--grpc_python_out={target}",
        )
        files = FileDescriptorSet.FromString(descriptors.read_bytes()).file
        (target / "qkms/v1/rpc_table.py").write_text(render_table(files))
        for file in files:
            file.ClearField("source_code_info")
            (target / file.name.replace(".proto", "_pb2.py")).write_text(render_module(file))
    for stub in target.glob("qkms/*/*_pb2_grpc.py"):
        stub.write_text(lower_required_grpcio(stub.read_text()))


def render_table(files: Sequence[FileDescriptorProto]) -> str:
    rows = sorted(row for file in files if file.package == "qkms.v1" for row in list_rows(file))
    return TABLE.format(rows="".join(rows))


def list_rows(file: FileDescriptorProto) -> Iterator[str]:
    comments = {tuple(each.path): each.leading_comments for each in file.source_code_info.location}
    for service_number, service in enumerate(file.service):
        for number, method in enumerate(service.method):
            path = (file.SERVICE_FIELD_NUMBER, service_number, ServiceDescriptorProto.METHOD_FIELD_NUMBER, number)
            name = f"{service.name}/{method.name}"
            found = re.search(rf"(?m)^ Kind: ({KINDS}), (without|possibly with) secrets\.$", comments[path])
            if found is None:
                sys.exit(
                    f"{file.name}: the comment of {name} needs the line "
                    f"`// Kind: {KINDS}, without|possibly with secrets.`; see proto/qkms/rpc_facts.py"
                )
            yield f'    "{name}": RpcFacts(Kind.{Kind(found[1]).name}, secret={found[2] != "without"}),\n'


def lower_required_grpcio(stub: str) -> str:
    dependencies = tomllib.loads((PROTO_ROOT.parent / "pyproject.toml").read_text())["project"]["dependencies"]
    (grpcio,) = (each for each in map(Requirement, dependencies) if each.name == "grpcio")
    (lowest,) = (Version(each.version) for each in grpcio.specifier if each.operator == ">=")
    line = f"GRPC_GENERATED_VERSION = '{lowest.major}.{lowest.minor}.{lowest.micro}'"
    changed, count = re.subn(r"(?m)^GRPC_GENERATED_VERSION = .*$", line, stub)
    if count != 1:
        sys.exit("grpcio-tools has changed how its stubs check the version of grpcio; adapt this script")
    return changed


def render_module(file: FileDescriptorProto) -> str:
    if file.syntax != "proto3":
        sys.exit(f"{file.name} is not proto3, so the oldest supported protobuf may not understand it")
    imports = []
    for dependency in file.dependency:
        package, _, module = name_module(dependency).rpartition(".")
        imports.append(f"from {package} import {module} as _{module}\n")
    return MODULE.format(
        source=file.name,
        imports="".join(imports),
        descriptor=file.SerializeToString(deterministic=True),
        name=name_module(file.name),
    )


def name_module(source: str) -> str:
    return source.removesuffix(".proto").replace("/", ".") + "_pb2"


def run_protoc(*options: str) -> None:
    """Compiles all .proto files."""
    sources = sorted(str(p.relative_to(PROTO_ROOT)) for p in PROTO_ROOT.glob("qkms/*/*.proto"))
    well_known = str(resources.files("grpc_tools") / "_proto")
    # googleapis-common-protos installs google/rpc/status.proto next to its stubs.
    common = Path(status_pb2.__file__).parents[2]
    if protoc.main(["protoc", f"-I{PROTO_ROOT}", f"-I{well_known}", f"-I{common}", *options, *sources]) != 0:
        sys.exit("protoc failed; its message is above")


def stubs(root: Path) -> set[Path]:
    return {p.relative_to(root) for s in SUFFIXES for p in root.glob(f"qkms/*/*{s}")}


def compare() -> None:
    with tempfile.TemporaryDirectory() as folder:
        fresh = Path(folder)
        generate(fresh)
        names = stubs(fresh) | stubs(PROTO_ROOT)
        stale = [
            str(n)
            for n in sorted(names)
            if not (fresh / n).exists()
            or not (PROTO_ROOT / n).exists()
            or not filecmp.cmp(fresh / n, PROTO_ROOT / n, shallow=False)
        ]
    if stale:
        sys.exit(f"stale stubs: {', '.join(stale)}; run `make stubs`")
    print(f"{len(names)} stubs are up to date")


@click.command(help=__doc__)
@click.option("--check", is_flag=True, help="Write nothing; exit with status 1 if a stub is stale.")
def main(check: bool) -> None:
    if check:
        compare()
    else:
        generate(PROTO_ROOT)


if __name__ == "__main__":
    main()
