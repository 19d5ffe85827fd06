"""`qkms-node init --backup-dir` schedules backups at every node that holds the root."""

from pathlib import Path

import pytest
from click.testing import CliRunner

from qkms_node.cli.main import main
from qkms_node.config.fields import ConfigError
from qkms_node.config.node import load
from runbooks.documented_commands import ROOT


def test_every_node_but_the_witness_gets_the_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    topology = ROOT / "examples/topologies/witness.toml"
    done = CliRunner().invoke(main, ["init", f"--topology={topology}", "--dir=new", "--backup-dir=saved"])
    assert done.exit_code == 0, done.output
    configs = {path: load(path) for path in Path("new").glob("*/node.toml")}
    found = {(config.me.witness, config.backup and config.backup.dir) for config in configs.values()}
    assert found == {(False, tmp_path / "saved"), (True, None)}
    for path, config in configs.items():
        if config.me.witness:
            path.write_text(f'{path.read_text()}\n[backup]\ndir = "saved"\n')
            with pytest.raises(ConfigError, match=r"backup: \S+ is a witness"):
                load(path)
        else:
            assert "warning: backup.dir: " in CliRunner().invoke(main, ["check", f"--config={path}"]).stderr
