"""A released commit in its own environment, for tests that run its nodes and clients."""

import fcntl
import io
import os
import shutil
import subprocess
import sys
import tarfile
from pathlib import Path

from qkms_dev.cluster.process import Process

ROOT = Path(__file__).parents[3]
UV = shutil.which("uv") or str(ROOT / ".tools/bin/uv")
LAST = "4c8fea4"
"""The commit of the last release, 0.13.0."""
LAST_CLUSTER_VERSION = 21


def install(commit: str = "c338fb7") -> Path:
    """Returns a Python that has the released packages, with the dependencies of that commit.

    All tests share one installation in .tools, because compiling its modules takes longer than most tests.
    """
    folder = ROOT / ".tools/released" / f"{commit}-{sys.implementation.cache_tag}"
    folder.mkdir(parents=True, exist_ok=True)
    python = folder / ".venv/bin/python"
    stamp = folder / ".installed"
    with (folder / ".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (stamp.exists() and python.exists()):
            _install_into(folder, commit)
            stamp.touch()
    return python


def _install_into(folder: Path, commit: str) -> None:
    source = subprocess.run(["git", "-C", ROOT, "archive", commit], capture_output=True, check=True).stdout
    with tarfile.open(fileobj=io.BytesIO(source)) as archive:
        archive.extractall(folder, filter="data")
    parts = "--all-packages" if commit == "c338fb7" else "--extra=node"
    subprocess.run([UV, "sync", "--quiet", "--locked", "--no-dev", parts], cwd=folder, check=True)


def command_of(python: Path, process: Process) -> tuple[str, ...]:
    """The command that runs the released program for this member, with the same configuration."""
    return (str(python), *process.command[process.command.index("-m") :])


def build_files() -> Path:
    """Returns a folder with the files of the last release, as its own `make dist` builds them."""
    python = install(LAST)
    source = python.parents[2]
    if not (source / "dist/SHA256SUMS").exists():
        shutil.rmtree(source / "dist", ignore_errors=True)
        command = [python, "scripts/build_release.py", "dist", "docs"]
        subprocess.run(command, cwd=source, env=os.environ | {"UV": UV}, check=True)
    return source / "dist"
