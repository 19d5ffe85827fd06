"""The commands that change the Raft journal need confirmation, and keep the owner of its files."""

import os
from pathlib import Path

import pytest
from click.testing import CliRunner
from msgspec import UNSET

from ledgers.ledger_world import new, request
from qkms_node.__main__ import main
from qkms_node.cli.journal import NotChanged, accept_loss, continue_alone
from qkms_node.config.node import load
from qkms_node.consensus.journal.journal import DurableJournal
from qkms_node.consensus.journal.newcomer import Newcomer
from qkms_node.consensus.model.entries import encode_batch
from qkms_node.ledger import commands as c
from qkms_node.ledger.commands import RotateKey, encode_command
from qkms_node.ledger.members.cluster_version import SUPPORTED
from qkms_node.ledger.members.records import MemberRecord, MemberRole, SettingsRecord


def test_a_loss_is_accepted_only_with_confirmation(tmp_path: Path) -> None:
    with pytest.raises(NotChanged, match="has never run here"):
        accept_loss(tmp_path, confirmed=True)
    journal = tmp_path / "raft" / "journal"
    journal.mkdir(parents=True)
    Newcomer(journal)  # a node that started on an empty disk
    with pytest.raises(NotChanged, match="nothing was changed"):
        accept_loss(tmp_path, confirmed=False)
    assert Newcomer(journal).active
    assert accept_loss(tmp_path, confirmed=True) == "the node may vote again; start it"
    assert accept_loss(tmp_path, confirmed=True) == "this node was already allowed to vote"
    assert not Newcomer(journal).active


def test_a_witness_does_not_continue_alone(tmp_path):
    nodes = ["--node=a=127.0.0.1", "--node=b=127.0.0.2"]
    assert CliRunner().invoke(main, ["init", *nodes, f"--dir={tmp_path / 'new'}"]).exit_code == 0
    config = tmp_path / "new" / "a" / "node.toml"
    config.write_text(config.read_text().replace('sae_id = "a"', 'sae_id = "a", witness = true'))
    with pytest.raises(NotChanged, match="a is a witness"):
        continue_alone(load(config), confirmed=True)


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give files away")
@pytest.mark.parametrize("line", ["check", "accept-loss --yes", "continue-alone --yes"])
def test_root_leaves_no_file_that_the_nodes_user_cannot_open(line, tmp_path):
    nodes = ["--node=a=127.0.0.1", "--node=b=127.0.0.2"]
    assert CliRunner().invoke(main, ["init", *nodes, f"--dir={tmp_path / 'new'}"]).exit_code == 0
    data = tmp_path / "new" / "a" / "data"
    user = 65532
    journal = DurableJournal(data / "raft" / "journal", "qkms", "a", 4_096)
    journal.flush()
    journal._destroy()
    for path in (data, *data.rglob("*")):
        os.chown(path, user, user)
    result = CliRunner().invoke(main, [*line.split(), f"--config={data.parent / 'node.toml'}"])
    assert result.exit_code == 0, result.output
    assert [path for path in data.rglob("*") if path.stat().st_uid != user] == []


def test_continue_alone_names_only_uncommitted_versions(tmp_path):
    nodes = ["--node=a=127.0.0.1", "--node=b=127.0.0.2"]
    assert CliRunner().invoke(main, ["init", *nodes, f"--dir={tmp_path / 'new'}"]).exit_code == 0
    journal = DurableJournal(tmp_path / "new/a/data/raft/journal", "qkms", "a", 4_096)
    for index, key_id in enumerate(("committed", "payments"), 2):
        journal.add(encode_batch(700, [encode_command(RotateKey(request(), key_id, 1, new(2)))]), index, 1)
    journal.setRaftCommitIndex(2)
    journal.flush()
    journal._destroy()
    for options in ((), ("--yes",)):
        output = (
            CliRunner().invoke(main, ["continue-alone", *options, f"--config={tmp_path}/new/a/node.toml"]).output
        )
        assert "keys/payments/versions/2: the cluster rotates its key" in output
        assert "keys/committed" not in output


@pytest.mark.parametrize("ca_key", [UNSET, "ab" * 32])
def test_continue_alone_names_a_lost_node_whose_ca_it_cannot_revoke(tmp_path, ca_key):
    nodes = ["--node=a=127.0.0.1", "--node=b=127.0.0.2"]
    assert CliRunner().invoke(main, ["init", *nodes, f"--dir={tmp_path / 'new'}"]).exit_code == 0
    members = tuple(MemberRecord(name, f"{name}:1", f"{name}:2", name, MemberRole.VOTER) for name in "ab")
    settings = SettingsRecord("", ("signing",), "keyfile", ca_key=ca_key)
    commands = c.BootstrapMembers(members), c.RaiseVersion(SUPPORTED), c.ReportSettings("b", settings)
    journal = DurableJournal(tmp_path / "new/a/data/raft/journal", "qkms", "a", 4_096)
    journal.add(encode_batch(700, list(map(encode_command, commands))), 2, 1)
    journal.setRaftCommitIndex(2)
    journal.flush()
    journal._destroy()

    output = CliRunner().invoke(main, ["continue-alone", "--yes", f"--config={tmp_path}/new/a/node.toml"]).output

    assert "a is now the only member" in output
    assert ("The files of b may still issue certificates" in output) == (ca_key is UNSET)
