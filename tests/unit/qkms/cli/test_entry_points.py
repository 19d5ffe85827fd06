"""Every program reports errors in one line: with closed or full streams, or when its folder is in use."""

import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from basics.sample_files import KME_TOML
from qkms.cli import entry_points
from qkms.cli.exits import run_and_report
from qkms.fs.lock import FolderInUse, locked_folder

pytestmark = pytest.mark.slow

PROGRAMS = ("qkms", "qkms_agent", "qkms_node", "qkms_kme", "qkms_chaos")


def shell(program: str, line: str, folder: Path) -> subprocess.CompletedProcess[str]:
    """Runs a shell command in which PROGRAM stands for the program."""
    code = f"import sys; from qkms.cli.entry_points import {program}; sys.argv[0] = '{program}'; {program}()"
    command = shlex.join([sys.executable, "-c", code])
    done = subprocess.run(
        ["bash", "-c", line.replace("PROGRAM", command)], cwd=folder, capture_output=True, text=True, check=False
    )
    assert "Traceback" not in done.stderr
    assert "Exception ignored" not in done.stderr
    return done


def test_all_installed_programs_are_covered() -> None:
    assert {name for name in vars(entry_points) if name.startswith("qkms")} == set(PROGRAMS)


@pytest.mark.cluster
@pytest.mark.parametrize("program", PROGRAMS)
def test_help_fails_on_a_full_disk(program: str, tmp_path: Path) -> None:
    done = shell(program, "PROGRAM --help > /dev/full", tmp_path)
    assert done.returncode == 1
    assert done.stderr == f"{program.replace('_', '-')}: cannot read or write: No space left on device\n"
    assert shell(program, "PROGRAM --help <&- >&- 2>&-", tmp_path).returncode == 0


@pytest.mark.cluster
def test_a_second_kme_refuses_a_folder_in_use(tmp_path: Path) -> None:
    (tmp_path / "kme.toml").write_text(KME_TOML)
    with locked_folder(tmp_path / "data"):
        done = shell("qkms_kme", "PROGRAM serve --config kme.toml", tmp_path)
    assert done.returncode == 1
    assert done.stderr == "qkms-kme: data is in use by another process; stop it, or use another data_dir\n"
    assert [path.name for path in (tmp_path / "data").iterdir()] == ["lock"]


def test_missing_extra_is_not_installed_by_the_name_qkms() -> None:
    message = entry_points.missing_extra("qkms-node", "node", ModuleNotFoundError(name="msgspec"))
    problem, _, command = message.partition(" with: ")
    assert problem == "qkms-node needs the package msgspec; install the extra `node`"
    assert "'msgspec>=" in command
    assert "qkms" not in command.replace(sys.executable, "")


def test_unexpected_errors_show_only_their_type_and_location(capsys: pytest.CaptureFixture[str]) -> None:
    def own() -> None:
        raise FolderInUse("data is in use")

    def other() -> None:
        raise LookupError("secret")

    def refused() -> None:
        raise PermissionError(13, "Permission denied", "a.key")

    assert [run_and_report("p", each) for each in (own, other, refused, lambda: None, lambda: 3)] == [
        1,
        1,
        1,
        0,
        3,
    ]
    one, two, three = capsys.readouterr().err.splitlines()
    assert one == "p: data is in use"
    assert two.startswith("p: internal error: LookupError at ")
    assert "secret" not in two
    assert three == "p: a.key: Permission denied"
    with pytest.raises(SystemExit):
        run_and_report("p", lambda: sys.exit(2))
