"""`qkms-node init --ca` neither starts a second cluster, nor turns production's folder into that of a drill."""

from pathlib import Path

import pytest
from click.testing import CliRunner

from qkms_node.cli.main import main
from qkms_node.config.node import load
from qkms_node.service.cluster.bootstrap_mark import DataMissing, explain_no_bootstrap, require_data
from qkms_node.setup.secrets_folder import SecretsFolder


def init(options, *, succeeds=True):
    done = CliRunner().invoke(main, f"init {options}", catch_exceptions=False)
    assert (done.exit_code == 0) == succeeds, done.output
    return done.output


@pytest.fixture(autouse=True)
def production(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    init("--cluster example --node node-1=127.0.0.1")


def test_the_cas_own_cluster_is_not_started_again_until_the_file_is_deleted():
    assert "start no new cluster" in init("--ca example/ca --dir new --node node-1=127.0.0.1")
    config = load(Path("new/node-1/node.toml"))
    with pytest.raises(DataMissing, match=r"init --for-restore.*delete \S*new/node-1/bootstrap and restart"):
        require_data(config)
    Path("new/node-1/bootstrap").unlink()
    require_data(config)


def test_a_new_folder_for_kubernetes_gets_no_permit_either():
    init("--ca example/ca --dir new --kubernetes")
    SecretsFolder(Path("new/qkms-0"), Path("volume/node.toml")).prepare()
    assert "init --for-restore" in explain_no_bootstrap(load(Path("volume/node.toml")))


@pytest.mark.parametrize("option", ["--for-restore", "--cluster other"])
def test_a_restore_and_a_cluster_of_another_name_start(option):
    assert "start no new cluster" not in init(f"--ca example/ca --dir new --node node-1=127.0.0.1 {option}")
    assert explain_no_bootstrap(load(Path("new/node-1/node.toml"))) == ""


def test_a_restore_at_other_addresses_changes_productions_folder_only_if_that_is_named():
    before = {path: path.read_bytes() for path in Path("example").glob("*/*.*")}
    drill = "--ca example/ca --for-restore --node node-1=127.0.0.2"
    assert "qkms-node rehearse" in init(drill, succeeds=False)
    assert {path: path.read_bytes() for path in Path("example").glob("*/*.*")} == before
    assert "new certificate" in init(f"{drill} --dir example")
