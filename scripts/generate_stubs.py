"""Generates the Python stubs of all .proto files next to their sources.

`--check` generates them in a temporary folder, and exits with status 1 and the file names when the committed stubs
differ.
"""

import filecmp
import sys
import tempfile
from importlib import resources
from pathlib import Path

import click
from google.rpc import status_pb2
from grpc_tools import protoc

PROTO_ROOT = Path(__file__).resolve().parent.parent / "proto"
SUFFIXES = ("_pb2.py", "_pb2.pyi", "_pb2_grpc.py", "_pb2_grpc.pyi")


def generate(target: Path) -> None:
    run_protoc(*(f"--{plugin}_out={target}" for plugin in ("python", "grpc_python", "mypy", "mypy_grpc")))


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
