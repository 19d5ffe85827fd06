"""The comment of every RPC states its action, idempotency, consistency and errors, and agrees with the code.

docs/reference/rpc.md is generated from these comments. After changing one, run `make stubs reference`.
"""

import importlib
import re
from pathlib import Path
from typing import get_type_hints

import pytest

from qkms.access_patterns import ACTIONS
from qkms.v1.rpc_table import RPCS
from qkms_client.transport.calls.responders import SERVED_BY_WITNESS
from qkms_node.api.catalog import Api
from qkms_node.api.errors import STATUS

ROOT = Path(__file__).parents[4]
PROTOS = sorted(ROOT.glob("proto/qkms/v1/*.proto"))
CODE = re.compile(r"\b[A-Z]{2}[A-Z_]+\b")
NO_ACTION = "none"
"""Any caller with a certificate may call the method."""


def read_properties(proto: Path, method: str) -> dict[str, str]:
    """The properties in the comment above a method, such as `// Action: ...`."""
    [comment] = re.findall(rf"((?: *//.*\n)*) *rpc {method}\(", proto.read_text())
    _, *parts = re.split(r"// (Action|Idempotency|Consistency|Errors): ", comment)
    texts = [" ".join(text.replace("//", "").split()) for text in parts[1::2]]
    return dict(zip(parts[::2], texts, strict=True))


METHODS = {
    f"{service.name}/{method.name}": (method, read_properties(proto, method.name))
    for proto in PROTOS
    for service in importlib.import_module(f"qkms.v1.{proto.stem}_pb2").DESCRIPTOR.services_by_name.values()
    for method in service.methods
}
DECLARED = {
    operation.name: operation
    for kind in get_type_hints(Api).values()
    if getattr(kind, "SERVICE", "")
    for operation in object.__new__(kind).list_operations()
}


def test_clients_know_what_a_witness_serves() -> None:
    served = [name for name, operation in DECLARED.items() if operation.at_witness]
    assert {name.partition("/")[2] for name in served} == SERVED_BY_WITNESS
    assert [name for name in served if RPCS[name].secret] == ["ClusterService/Unseal"]


def test_every_handler_has_an_rpc() -> None:
    assert METHODS
    assert METHODS.keys() == DECLARED.keys()


@pytest.mark.parametrize("name", METHODS)
def test_comment_matches_request(name: str) -> None:
    method, properties = METHODS[name]
    fields = method.input_type.fields_by_name
    assert properties.keys() >= {"Action", "Idempotency", "Consistency"}
    assert ("request_id" in properties["Idempotency"]) == ("request_id" in fields), (
        "Idempotency names `request_id` if and only if the request has one"
    )
    assert properties["Consistency"].startswith("the caller's choice") == ("consistency" in fields), (
        'Consistency begins with "the caller\'s choice" if and only if the request has that field'
    )


@pytest.mark.parametrize("name", METHODS)
def test_comment_matches_handler(name: str) -> None:
    properties = METHODS[name][1]
    declared = DECLARED[name]
    named = set(re.findall(r"`([^`]+)`", properties["Action"]))
    assert named <= ACTIONS, "there is no such action"
    assert set(declared.actions) <= named, "the handler declares another action"
    assert declared.actions or properties["Action"].startswith(NO_ACTION), "the handler declares no action"
    assert declared.writes != properties["Idempotency"].startswith("read"), "is it a read or a write?"
    assert declared.writes == RPCS[name].writes, "its Kind says otherwise"
    assert set(CODE.findall(properties.get("Errors", ""))) <= STATUS.keys(), "there is no such error code"


def test_every_action_and_code_is_documented() -> None:
    named = {action for _, each in METHODS.values() for action in re.findall(r"`([^`]+)`", each["Action"])}
    assert {action for action in ACTIONS if not action.startswith(("northbound.", "metrics."))} <= named
    text = "\n".join(path.read_text() for path in [*PROTOS, ROOT / "docs/develop/grpc.md"])
    comments = "\n".join(line for line in text.splitlines() if line.lstrip().startswith(("//", "|")))
    assert STATUS.keys() <= set(CODE.findall(comments))
