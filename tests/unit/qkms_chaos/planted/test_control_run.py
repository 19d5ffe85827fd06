"""A planted fault counts as found only if the same seed passes without it."""

import json
import sys

import pytest

from qkms_chaos.planted import command

OUTCOME = json.dumps({"seed": 7, "breach": {"invariant": "one-effect", "details": "rotated twice"}})


@pytest.mark.parametrize(
    ("exit_code", "expected"),
    [
        (0, (True, "seed 7: one-effect: rotated twice")),
        (1, (False, "seed 7 fails without the fault too; fix that first")),
    ],
)
def test_the_seed_is_repeated_without_the_fault(tmp_path, monkeypatch, exit_code, expected):
    simulator = tmp_path / "simulator"
    simulator.write_text(f"#!/bin/sh\necho '{OUTCOME}'\ncase $* in *' 7') exit {exit_code};; esac\nexit 1\n")
    simulator.chmod(0o700)
    monkeypatch.setattr(sys, "executable", str(simulator))
    monkeypatch.setattr(command, "plant", lambda *_: {})
    assert command.simulate_planted(next(iter(command.CLUSTER_FAULTS.values())), tmp_path) == expected
