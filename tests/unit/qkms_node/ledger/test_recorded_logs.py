"""Replaying logs of earlier releases gives the same states as in those releases, on any Python and machine.

During an upgrade, nodes of several releases apply the same entries and must reach the same state.
"""

import ast
import base64
import json
import lzma
from pathlib import Path

import pytest

import qkms_node.ledger
from basics.vector_files import RECORDED
from qkms_node.ledger.apply import apply
from qkms_node.ledger.commands import decode_command
from qkms_node.ledger.state import State
from qkms_node.ledger.store.snapshot import digest


def test_there_are_recorded_logs() -> None:
    assert RECORDED


@pytest.mark.parametrize("path", RECORDED, ids=lambda path: path.name.split(".")[0])
def test_replaying_a_recorded_log_gives_the_recorded_state(path: Path) -> None:
    logs = json.loads(lzma.decompress(path.read_bytes()))
    assert len(logs) > 50
    for number, log in enumerate(logs):
        state = State()
        for time_ms, command in log["entries"]:
            apply(state, decode_command(base64.b64decode(command)), time_ms)
        assert digest(state).hex() == log["digest"], f"log {number} of {path.name}"


BY_TABLES_OF_PYTHON = {
    *("isprintable", "isalnum", "isalpha", "isdecimal", "isdigit", "isnumeric", "isidentifier"),
    *("casefold", "capitalize", "title", "swapcase", "hash", "b64decode", "a2b_base64"),
}
HARMLESS = {
    ("kmip/index.py", "hash"),  # buckets of an index in memory, which no digest covers
    ("kmip/labels.py", "isdecimal"),  # only of ASCII
}


def test_rules_do_not_depend_on_the_python_release() -> None:
    folder = Path(next(iter(qkms_node.ledger.__path__)))
    found = {
        (str(path.relative_to(folder)), name)
        for path in folder.rglob("*.py")
        for node in ast.walk(ast.parse(path.read_text()))
        if isinstance(node, ast.Attribute | ast.Name)
        and (name := node.attr if isinstance(node, ast.Attribute) else node.id) in BY_TABLES_OF_PYTHON
    }
    assert found == HARMLESS
