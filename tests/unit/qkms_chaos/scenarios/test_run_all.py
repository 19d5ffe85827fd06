"""The seeds, the last line and the exit status of `qkms-chaos run-all`."""

import pytest
from click.testing import CliRunner

from qkms_chaos.checking.invariants import CheckResult
from qkms_chaos.faults.network import Unsupported
from qkms_chaos.scenarios import command
from qkms_chaos.scenarios.verdict import Verdict


@pytest.mark.parametrize(
    ("second", "statuses", "counts"),
    [
        (CheckResult("a", []), [0, 0], "0 of 2 runs failed; 0 skipped, 0 undecided"),
        (CheckResult("a", ["lost"]), [1, 1], "1 of 2 runs failed; 0 skipped, 0 undecided"),
        (CheckResult("a", [], undecided="too long"), [0, 1], "0 of 2 runs failed; 0 skipped, 1 undecided"),
        (None, [0, 1], "0 of 2 runs failed; 1 skipped, 0 undecided"),
    ],
)
def test_strict_requires_every_run_to_hold(monkeypatch, tmp_path, second, statuses, counts):
    def run_named(folder, name, seed, *_):
        if (result := {70: CheckResult("a", []), 71: second}[seed]) is None:
            raise Unsupported("a tool is missing")
        return None, Verdict([result], {})

    monkeypatch.setattr(command, "run_named", run_named)
    arguments = ["--only=mixed", "--network=toxiproxy", "--seeds=2", "--first-seed=70", f"--dir={tmp_path}"]
    runs = [CliRunner().invoke(command.run_all_command, arguments + more) for more in ([], ["--strict"])]
    assert [run.exit_code for run in runs] == statuses
    assert runs[0].output.splitlines()[-1] == counts
