"""States produced by commands have no dangling references, and missing records are reported."""

import base64
import json
import lzma

import pytest

from basics.vector_files import RECORDED
from ledgers.ledger_world import LedgerWorld, request, seeded
from qkms_node.ledger import commands as c
from qkms_node.ledger.access.records import RuleRecord
from qkms_node.ledger.apply import apply
from qkms_node.ledger.state import State
from qkms_node.ledger.store.references import missing_record


def test_recorded_states_have_no_missing_records() -> None:
    for log in json.loads(lzma.decompress(RECORDED[0].read_bytes())):
        state = State()
        for time_ms, command in log["entries"]:
            apply(state, c.decode_command(base64.b64decode(command)), time_ms)
            assert missing_record(state) == ""


@pytest.fixture
def world() -> LedgerWorld:
    world = seeded()
    world.create("payments")
    world.rotate(1)
    world.do(c.CreatePolicy(request(), "p", "", (RuleRecord(("keys.get",)),)))
    world.do(c.CreateRole(request(), "r", "", ("alice",), ("p",)))
    return world


@pytest.mark.parametrize(
    ("table", "key", "said"),
    [
        ("versions", ("payments", 1), "version 1 of keys/payments"),
        ("keys", "payments", "keys/payments, of which there is version"),
        ("roots", 1, "root epoch 1, which version"),
        ("policies", "p", "policies/p, which roles/r has"),
    ],
)
def test_a_missing_record_is_described(world: LedgerWorld, table: str, key: object, said: str) -> None:
    assert missing_record(world.state) == ""
    del getattr(world.state, table)[key]
    assert said in missing_record(world.state)
