"""The steps that `init --for-restore` prints leave no folder online that opens every key."""

import re
import subprocess

import pytest
from click.testing import CliRunner

from qkms.pki.authority import Authority
from qkms_node.cli import init_steps
from qkms_node.cli.init import command


@pytest.mark.parametrize("ca", ["safe/ca", "ca"])
def test_the_new_folders_go_to_a_safe_that_has_the_old_ones(tmp_path, monkeypatch, ca):
    safe = tmp_path / "safe"
    monkeypatch.setattr(init_steps, "SAFE", str(safe))
    (safe / "n").mkdir(parents=True)
    (safe / "n/added.key").touch()
    Authority.create(tmp_path / ca, "example CA")
    done = CliRunner().invoke(
        command, f"--ca {tmp_path / ca} --for-restore --node n=10.0.0.1 --dir {tmp_path}/new"
    )
    [move] = re.findall("Take these folders offline.*\n(.*)", done.output)
    subprocess.run(move.split(), check=True)
    assert not (tmp_path / "new/n").exists()
    assert {"ca.key", "node.key", "added.key"} <= {path.name for path in safe.glob("*/*")}
    assert (safe / "ca").exists()
