"""Ledger metrics: a scrape reads no record but that of the active root."""

from contextlib import nullcontext
from typing import Any, cast

import pytest

from ledgers.ledger_world import LedgerWorld, request, seeded
from qkms_node.consensus.model.replica import Replica
from qkms_node.keys.grade import Grade
from qkms_node.ledger import commands as c
from qkms_node.ledger.store.tables import Table
from qkms_node.telemetry.state import NodeState

Samples = dict[str, list[tuple[dict[str, str], float]]]


def collect_metrics(world: LedgerWorld) -> Samples:
    """Returns the samples of each metric by their labels."""
    node = NodeState("node-1", "0", cast(Replica, None), lambda: nullcontext(world.state), "file", lambda: False)
    return {metric.name: [(s.labels, s.value) for s in metric.samples] for metric in node._ledger()}


def test_keys_and_versions_are_counted_without_reading_records(monkeypatch: pytest.MonkeyPatch) -> None:
    world = seeded()
    world.create("a")
    world.create("b")
    world.do(c.DisableVersion(request(), "a", 1))

    def looked_at(*_: object) -> Any:
        raise AssertionError("records were looked at")

    for name in ("capture", "values", "items", "__iter__"):
        monkeypatch.setattr(Table, name, looked_at)
    seen = collect_metrics(world)
    assert seen["qkms_keys"] == [({"algorithm": "AES_256_GCM"}, 2)]
    states = {labels["state"]: count for labels, count in seen["qkms_key_versions"]}
    assert {state: count for state, count in states.items() if count} == {"ACTIVE": 1, "SUSPENDED": 1}


def of_the_root(world: LedgerWorld) -> tuple[float, dict[str, float], float, float]:
    seen = collect_metrics(world)
    epoch, relays, qber = (seen[f"qkms_root_{name}"][0][1] for name in ("epoch", "relays", "qber"))
    return epoch, {labels["grade"]: value for labels, value in seen["qkms_root_grade"]}, relays, qber


def test_metrics_describe_the_active_root() -> None:
    world = LedgerWorld()
    assert of_the_root(world) == (0, {"PQC": 0, "QKD_PQC": 0}, 0, 0)
    world.root(1, relays=("kme-7", "kme-8"), qber=0.02)
    assert of_the_root(world) == (1, {"PQC": 0, "QKD_PQC": 1}, 2, 0.02)
    world.root(2, grade=Grade.PQC)
    assert of_the_root(world) == (2, {"PQC": 1, "QKD_PQC": 0}, 0, 0)
