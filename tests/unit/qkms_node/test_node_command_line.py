"""`qkms-node`: position of --config, and confirmation of accept-loss."""

import subprocess
import sys
from pathlib import Path

import pytest

from qkms_node.__main__ import main
from qkms_node.cli.accept_loss import NotAccepted, run
from qkms_node.consensus.journal.newcomer import Newcomer


@pytest.mark.parametrize(
    ("words", "told"),
    [
        (["--config", "here.toml", "check"], "here.toml"),
        (["check", "--config", "here.toml"], "here.toml"),
        (["--config", "there.toml", "check", "--config", "here.toml"], "here.toml"),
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


def test_a_loss_is_accepted_only_with_confirmation(tmp_path: Path) -> None:
    with pytest.raises(NotAccepted, match="has never run here"):
        run(tmp_path, sure=True)
    journal = tmp_path / "raft" / "journal"
    journal.mkdir(parents=True)
    Newcomer(journal)  # a node that started on an empty disk
    with pytest.raises(NotAccepted, match="nothing was changed"):
        run(tmp_path, sure=False)
    assert Newcomer(journal).active
    assert run(tmp_path, sure=True) == "the node may vote again; start it"
    assert run(tmp_path, sure=True) == "this node was already allowed to vote"
    assert not Newcomer(journal).active


def test_a_probe_does_not_load_the_node() -> None:
    """Containers start `qkms-node health` every few seconds."""
    check = "import sys, qkms_node.__main__, qkms_node.cli.health; print('qkms_node.assembly.node' in sys.modules)"
    done = subprocess.run([sys.executable, "-c", check], capture_output=True, text=True, check=True)
    assert done.stdout == "False\n"
