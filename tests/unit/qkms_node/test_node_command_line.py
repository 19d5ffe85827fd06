"""`qkms-node`: position of --config, and confirmation of accept-loss."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from click.testing import CliRunner

from qkms_node.__main__ import main
from qkms_node.cli.journal import NotChanged, accept_loss
from qkms_node.consensus.journal.journal import DurableJournal
from qkms_node.consensus.journal.newcomer import Newcomer


@pytest.mark.parametrize(
    ("words", "told"),
    [
        (["--config", "here.toml", "check"], "here.toml"),
        (["check", "--config", "here.toml"], "here.toml"),
        (["--config", "there.toml", "check", "--config", "here.toml"], "here.toml"),
        (["--conf", "here.toml", "check"], "here.toml"),
        (["--config", "check", "check", "--c=here.toml"], "here.toml"),
        (["check"], "check needs --config FILE"),
        (
            ["--config", "here.toml", "join", "--token", "t", "--server", "s:1", "--ca-fingerprint", "f"],
            "join takes no --config",
        ),
    ],
)
def test_config_may_precede_or_follow_the_command(
    words: list[str],
    told: str,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "argv", ["qkms-node", *words])
    with pytest.raises(SystemExit) as ended:
        main()
    assert ended.value.code == 2
    assert told in capsys.readouterr().err


@pytest.mark.parametrize(
    ("line", "start"),
    [
        ("", "qkms-node: error: Missing command"),
        ("start", "qkms-node: error: No such command"),
        ("check extra", "qkms-node check: error: unrecognized arguments: extra"),
        ("check --config -", "qkms-node check: error: Invalid value for '--config': must be a path on disk"),
        ("health well", "qkms-node health: error: Invalid value"),
        ("archive-audit", "qkms-node archive-audit: error: Missing option '--to'"),
        ("init --c x", "qkms-node init: error: No such option"),
        ("unseal --secret-file a --secret-fd 0", "qkms-node unseal: error: --secret-fd is not allowed with"),
        ("check --config missing.toml", "qkms-node: missing.toml"),
    ],
)
def test_error_names_the_program_and_command(line, start):
    result = CliRunner().invoke(main, line.split())
    assert result.exit_code == 2
    assert result.stderr.splitlines()[-1].startswith(start)


@pytest.mark.parametrize(
    "line",
    [
        "unseal hunter2",
        "unseal --hunter2",
        "unseal -- -hunter2",
        "unseal --secret=hunter2",
        "--hunter2 unseal",
        "join --token - --server s:1 --ca-fingerprint f hunter2",
    ],
)
def test_stray_secret_is_not_repeated(line):
    result = CliRunner().invoke(main, line.split())
    assert result.exit_code == 2
    assert "may be a secret" in result.stderr
    assert "hunter2" not in result.output


@pytest.mark.parametrize("name", main.commands)
def test_command_has_help(name):
    result = CliRunner().invoke(main, [name, "-h"])
    assert result.exit_code == 0
    assert result.stdout.startswith(f"Usage: qkms-node {name} ")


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


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give files away")
@pytest.mark.parametrize("line", ["check", "accept-loss --yes", "continue-alone --yes"])
def test_root_leaves_no_file_that_the_nodes_user_cannot_open(line, tmp_path):
    nodes = ["--node=a=127.0.0.1", "--node=b=127.0.0.2"]
    assert CliRunner().invoke(main, ["init", *nodes, f"--dir={tmp_path / 'new'}"]).exit_code == 0
    data, user = tmp_path / "new" / "a" / "data", 65532
    journal = DurableJournal(data / "raft" / "journal", "qkms", "a", 4_096)
    journal.flush()
    journal._destroy()
    for path in (data, *data.rglob("*")):
        os.chown(path, user, user)
    result = CliRunner().invoke(main, [*line.split(), f"--config={data.parent / 'node.toml'}"])
    assert result.exit_code == 0, result.output
    assert [path for path in data.rglob("*") if path.stat().st_uid != user] == []


def test_a_probe_does_not_load_the_node() -> None:
    """Containers start `qkms-node health` every few seconds."""
    check = "import sys, qkms_node.__main__, qkms_node.cli.health; print('qkms_node.assembly.node' in sys.modules)"
    done = subprocess.run([sys.executable, "-c", check], capture_output=True, text=True, check=True)
    assert done.stdout == "False\n"
