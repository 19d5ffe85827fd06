"""`qkms-node`: position of --config, usage errors, help, and what a probe loads."""

import subprocess
import sys
from pathlib import Path

import pytest
from click.testing import CliRunner

from qkms_node.__main__ import main


@pytest.mark.parametrize(
    ("words", "expected"),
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
    expected: str,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "argv", ["qkms-node", *words])
    with pytest.raises(SystemExit) as ended:
        main()
    assert ended.value.code == 2
    assert expected in capsys.readouterr().err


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
def test_command_has_help(name, monkeypatch):
    # click caches this option, without -h if another test has invoked the command outside its group.
    monkeypatch.setattr(main.commands[name], "_help_option", None)
    result = CliRunner().invoke(main, [name, "-h"])
    assert result.exit_code == 0
    assert result.stdout.startswith(f"Usage: qkms-node {name} ")


def test_a_probe_does_not_load_the_node() -> None:
    """Containers start `qkms-node health` every few seconds."""
    check = "import sys, qkms_node.__main__, qkms_node.cli.health; print('qkms_node.assembly.node' in sys.modules)"
    done = subprocess.run([sys.executable, "-c", check], capture_output=True, text=True, check=True)
    assert done.stdout == "False\n"
