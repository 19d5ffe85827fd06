"""Scenarios on their own clusters, shorter than by default; `make soak` runs them at full length."""

import dataclasses
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from ci.verdicts import require_no_breaches
from qkms_chaos.scenarios import measured
from qkms_chaos.scenarios.command import run_named
from qkms_chaos.scenarios.report import REPORT
from qkms_chaos.scenarios.scenario import NODES
from qkms_chaos.scenarios.verdict import Verdict
from qkms_chaos.scenarios.witness import NAME, check_witnesses
from qkms_chaos.workload import overload
from qkms_dev.cluster.layout import open_layout
from qkms_dev.cluster.waits import patient

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

SEED = 1
SHORT_S = 6.0
FULL_S = 60.0


OF_HISTORIES = {
    "all nodes reached the same state",
    "operations are linearizable",
    "no client goes back in time",
    "a client sees its own writes",
    "a disabled version is not used past the bound",
    "acknowledged versions exist at the end",
    "the audit has one entry per effect",
}
"""Some of the invariants in a verdict on a history."""


def run(folder: Path, name: str, seconds: float) -> Verdict:
    _, verdict = run_named(folder, name, SEED, seconds, "toxiproxy", lambda _: None)
    require_no_breaches(verdict.breaches)
    page = (folder / REPORT).read_text()
    assert f"<title>{name}</title>" in page
    assert "<circle" in page, "operations must be on the timeline"
    return verdict


def figures_of_a_history(folder: Path, name: str, seconds: float) -> Mapping[str, Any]:
    verdict = run(folder, name, seconds)
    assert {one.name for one in verdict.judgements} >= OF_HISTORIES
    assert [one.name for one in verdict.judgements if one.undecided] == []
    return verdict.figures


@pytest.mark.parametrize("seconds", [SHORT_S, pytest.param(FULL_S, marks=pytest.mark.soak)])
def test_rotation_under_load(tmp_path: Path, seconds: float) -> None:
    figures = figures_of_a_history(tmp_path, "rotation-under-load", seconds)
    assert figures["root epochs"] == 2
    assert figures["rotations"] >= 3
    assert figures["decrypt refused VERSION_DESTROYED"] >= 1


@pytest.mark.soak(reason="the encryptors' tests include a short run")
def test_northbound_once(tmp_path: Path) -> None:
    figures = run(tmp_path, "northbound-once", FULL_S).figures
    assert figures["keys drawn"] >= 10_000
    assert set(figures["killed, times"]) == {*NODES, *(f"the KME of {node}" for node in NODES)}
    assert figures["root epochs that came into use"] >= 5


@pytest.mark.soak(reason="the cluster simulation has lying KMEs, and make chaos runs this scenario")
@pytest.mark.parametrize("seconds", [10.0, FULL_S])
def test_kme_lies(tmp_path: Path, seconds: float) -> None:
    """The short run has time for wrong keys and an empty store, the long one for every fault."""
    figures = run(tmp_path, "kme-lies", seconds).figures
    assert figures["shares rejected"], "the wrong keys must have been detected"
    assert figures["times QKD was given up"]
    assert figures["times QKD was taken up again"] == figures["times QKD was given up"]


def test_overload(tmp_path, monkeypatch):
    """Other tests change the machine's speed during the run, so only `make chaos` checks the promised figures."""
    monkeypatch.setattr(overload, "PROMPT_S", patient(overload.PROMPT_S))
    monkeypatch.setattr(overload, "MIN_SHARE", 0.2)
    figures = run(tmp_path, "overload", 9.0).figures
    assert figures["created"] > figures["outcome unknown"]
    assert figures["changes at the crypto port"] > 0


def test_revocation_under_partition(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    # The node that is cut off must still use the key when the revocation is acknowledged.
    monkeypatch.setattr(measured, "MAX_STALENESS_S", 8.0)
    figures = figures_of_a_history(tmp_path, "revocation-under-partition", SHORT_S)
    assert figures["last use after the revocation, s"] > 0
    assert figures["after healing"] == "VERSION_DISABLED"


@pytest.mark.parametrize("seconds", [16.0, pytest.param(32.0, marks=pytest.mark.soak)])
def test_fibre_cut_in_a_ring(tmp_path, seconds):
    """A root uses three of the four fibres, so two cuts force a detour."""
    assert figures_of_a_history(tmp_path, "fibre-cut-ring", seconds)["roots during a cut"] == seconds / 8


@pytest.mark.parametrize("name", ["one-link", pytest.param("chain", marks=pytest.mark.soak)])
def test_fibre_cut_without_a_detour(tmp_path, name):
    figures = figures_of_a_history(tmp_path, f"fibre-cut-{name}", 8.0 if name == "one-link" else 20.0)
    assert "LINK_DOWN" in figures["the root waited for"]


def test_site_loss(tmp_path):
    verdict = run(tmp_path, "site-loss", 21.0)
    assert [one.undecided for one in verdict.judgements if one.name == NAME] == [""]
    assert verdict.figures["root epochs in use"] >= 4

    # The same check fails for a node that does get roots.
    layout = open_layout(tmp_path / "cluster")
    nodes = [replace(node, witness=node.id == "east-1") for node in layout.topology.nodes]
    mistaken = dataclasses.replace(layout, topology=replace(layout.topology, nodes=nodes))
    breaches = "\n".join(check_witnesses(mistaken).breaches)
    assert "east-1 holds root epoch" in breaches
    assert "the log of east-1 has a StageRoot for it" in breaches
