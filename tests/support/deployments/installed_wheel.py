"""Builds and installs the distribution with uv."""

import atexit
import os
import runpy
import shutil
import subprocess
import sys
import tempfile
from functools import cache
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]
UV = shutil.which("uv") or str(ROOT / ".tools" / "bin" / "uv")
UNCOMPILED = {"PIP_COMPILE": "0"}
"""pip would spend most of its time compiling modules that are never imported."""


def uv(*arguments: str, folder: Path) -> None:
    """Runs uv, with which the tests themselves are installed; tools go into `folder`."""
    places = {"UV_TOOL_DIR": "tools", "UV_TOOL_BIN_DIR": "bin", "PIPX_HOME": "tools", "PIPX_BIN_DIR": "bin"}
    environment = os.environ | UNCOMPILED | {name: str(folder / place) for name, place in places.items()}
    done = subprocess.run([UV, *arguments], capture_output=True, text=True, cwd=ROOT, env=environment)
    assert done.returncode == 0, done.stderr


@cache
def build_release() -> Path:
    """Returns a folder with what `make dist` builds for a deployment. Tests share it, and must not change it."""
    folder = Path(tempfile.mkdtemp(prefix="qkms-release-"))
    atexit.register(shutil.rmtree, folder)
    runpy.run_path(str(ROOT / "scripts/build_release.py"))["build_packages"](folder / "dist", UV)
    return folder / "dist"


@cache
def install_release() -> Path:
    """Returns an environment that has only the release's requirements, and that also works at /opt/qkms."""
    release = build_release()
    prefix = release.with_name("installed")
    uv("venv", "--no-project", "--relocatable", "--python", sys.executable, str(prefix), folder=prefix)
    options = (f"--directory={release}", f"--python={prefix}", "--compile-bytecode", "--require-hashes")
    uv("pip", "install", *options, "-r", "requirements.txt", folder=prefix)
    return prefix


@pytest.fixture(scope="module")
def programs(tmp_path_factory):
    folder = tmp_path_factory.mktemp("installed")
    [wheel] = build_release().glob("qkms-*.whl")
    uv("tool", "install", "--python", sys.executable, f"{wheel}[node,kme]", folder=folder)
    assert {"qkms", "qkms-node", "qkms-kme"} <= {program.name for program in (folder / "bin").iterdir()}
    return folder / "bin"
