"""Builds and installs the distribution with uv."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]
UNCOMPILED = {"PIP_COMPILE": "0"}
"""pip would spend most of its time compiling modules that are never imported."""


def uv(*arguments: str, folder: Path) -> None:
    """Runs uv, with which the tests themselves are installed; tools go into `folder`."""
    program = shutil.which("uv") or str(ROOT / ".tools" / "bin" / "uv")
    places = {"UV_TOOL_DIR": "tools", "UV_TOOL_BIN_DIR": "bin", "PIPX_HOME": "tools", "PIPX_BIN_DIR": "bin"}
    environment = os.environ | UNCOMPILED | {name: str(folder / place) for name, place in places.items()}
    done = subprocess.run([program, *arguments], capture_output=True, text=True, cwd=ROOT, env=environment)
    assert done.returncode == 0, done.stderr


@pytest.fixture(scope="module")
def programs(tmp_path_factory):
    folder = tmp_path_factory.mktemp("installed")
    uv("build", "--wheel", "--out-dir", str(folder), folder=folder)
    [wheel] = folder.glob("*.whl")
    uv("tool", "install", "--python", sys.executable, f"{wheel}[node,kme]", folder=folder)
    assert {"qkms", "qkms-node", "qkms-kme"} <= {program.name for program in (folder / "bin").iterdir()}
    return folder / "bin"
