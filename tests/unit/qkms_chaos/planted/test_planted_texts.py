"""Every bug can still be planted: the text that it replaces occurs in the product exactly once."""

import ast

import pytest

from qkms_chaos.planted.bugs import BUGS
from qkms_chaos.planted.command import CLUSTER_FAULTS, apply_edits
from qkms_chaos.scenarios.command import SCENARIOS


@pytest.mark.parametrize("name", BUGS)
def test_a_bug_can_be_planted(name: str) -> None:
    bug = BUGS[name]
    for text in apply_edits(bug.edits).values():
        ast.parse(text)
    assert bug.scenario in SCENARIOS


@pytest.mark.parametrize("name", CLUSTER_FAULTS)
def test_a_fault_for_the_simulation_can_be_planted(name: str) -> None:
    for text in apply_edits(CLUSTER_FAULTS[name].edits).values():
        ast.parse(text)
    assert name not in BUGS
