"""docs/develop/grpc.md has one row per RPC, and its rows agree with the descriptors and the code.

When this fails after a method was added: add its row to the table of its service in
docs/develop/grpc.md, in the order of the .proto file. The message says which row and what is wrong.
"""

import importlib
import pkgutil
import re
from dataclasses import dataclass
from pathlib import Path
from typing import get_type_hints

import pytest
from google.protobuf.descriptor import MethodDescriptor

import qkms.v1
from qkms.access_patterns import ACTIONS
from qkms_node.api.catalog import Api
from qkms_node.api.errors import STATUS

DOCUMENT = Path(__file__).parents[4] / "docs" / "develop/grpc.md"
TEXT = DOCUMENT.read_text()
CODE = re.compile(r"`([A-Z]+_[A-Z_]+|INTERNAL|SEALED)`")
NO_ACTION = "none"
"""In the column of actions: any caller with a certificate may call the method."""


@dataclass(frozen=True)
class Row:
    """A row of the document."""

    service: str
    method: str
    action: str
    idempotency: str
    consistency: str
    errors: str


def descriptors() -> dict[tuple[str, str], MethodDescriptor]:
    """Every method of every service of qkms.v1, in the order of the protocol."""
    found = {}
    for module in sorted(m.name for m in pkgutil.iter_modules(qkms.v1.__path__) if m.name.endswith("_pb2")):
        descriptor = importlib.import_module(f"qkms.v1.{module}").DESCRIPTOR
        for service in descriptor.services_by_name.values():
            for method in service.methods:
                found[service.name, method.name] = method
    return found


def rows() -> list[Row]:
    found, service = [], ""
    for line in TEXT.splitlines():
        if line.startswith("## "):
            service = line.removeprefix("## ").strip()
        cells = [cell.strip() for cell in line.strip("|").split("|")]
        if line.startswith("| `") and service.endswith("Service"):
            assert len(cells) == 5, (
                f"docs/develop/grpc.md: a row of {service} has {len(cells)} cells, not 5: {line}"
            )
            found.append(Row(service, cells[0].strip("`"), *cells[1:]))
    return found


METHODS = descriptors()
ROWS = {(row.service, row.method): row for row in rows()}


DECLARED = {
    (group.SERVICE, operation.name.partition("/")[2]): operation
    for kind in get_type_hints(Api).values()
    if getattr(kind, "SERVICE", "")
    for group in [object.__new__(kind)]
    for operation in group.list_operations()
}


def test_every_rpc_has_one_row_and_every_row_an_rpc() -> None:
    missing = [f"{service}/{method}" for service, method in METHODS if (service, method) not in ROWS]
    assert not missing, f"docs/develop/grpc.md has no row for {', '.join(missing)}: add one each"
    gone = [f"{service}/{method}" for service, method in ROWS if (service, method) not in METHODS]
    assert not gone, f"docs/develop/grpc.md has rows for {', '.join(gone)}, which no service has: remove them"
    assert len(rows()) == len(ROWS), "docs/develop/grpc.md has two rows for one method"


@pytest.mark.parametrize("place", METHODS, ids="/".join)
def test_a_row_matches_its_request(place: tuple[str, str]) -> None:
    if place not in ROWS:
        pytest.skip("has no row yet; another test says so")
    row, request = ROWS[place], METHODS[place].input_type
    fields = set(request.fields_by_name)
    name = "/".join(place)
    assert ("request_id" in row.idempotency) == ("request_id" in fields), (
        f"docs/develop/grpc.md: {name}: its request has {'a' if 'request_id' in fields else 'no'} request_id; "
        "write `request_id` in the column of idempotency exactly then, else `read`"
    )
    assert row.idempotency, f"docs/develop/grpc.md: {name}: say how it may be repeated"
    assert row.consistency.startswith("asked") == ("consistency" in fields), (
        f"docs/develop/grpc.md: {name}: its request has {'a' if 'consistency' in fields else 'no'} consistency; "
        "begin the column with `asked` exactly then"
    )
    assert row.consistency, f"docs/develop/grpc.md: {name}: say from which state it is answered"


@pytest.mark.parametrize("place", METHODS, ids="/".join)
def test_a_row_names_existing_actions_and_codes(place: tuple[str, str]) -> None:
    if place not in ROWS:
        pytest.skip("has no row yet; another test says so")
    row, name = ROWS[place], "/".join(place)
    named = re.findall(r"`([^`]+)`", row.action)
    assert named or row.action.startswith(NO_ACTION), (
        f"docs/develop/grpc.md: {name}: name its action, or write none"
    )
    assert set(named) <= ACTIONS, f"docs/develop/grpc.md: {name}: there is no such action"
    declared = DECLARED[place]
    assert set(declared.actions) <= set(named), (
        f"docs/develop/grpc.md: {name}: its handler declares {declared.actions}"
    )
    assert declared.actions or row.action.startswith(NO_ACTION), f"{name}: its handler declares no action"
    assert declared.writes != row.idempotency.startswith("read"), f"{name}: is it a read or a write?"
    unknown = sorted(set(CODE.findall(row.errors)) - STATUS.keys())
    assert not unknown, f"docs/develop/grpc.md: {name}: api.errors has no code {', '.join(unknown)}"


def test_the_document_names_every_action_and_code() -> None:
    known = {action for action in ACTIONS if not action.startswith(("northbound.", "metrics."))}
    named = {action for row in ROWS.values() for action in re.findall(r"`([^`]+)`", row.action)}
    assert not known - named, f"docs/develop/grpc.md: no row has the action {', '.join(sorted(known - named))}"
    missing = STATUS.keys() - set(CODE.findall(TEXT))
    assert not missing, f"docs/develop/grpc.md: no row or list has the code {', '.join(sorted(missing))}"
