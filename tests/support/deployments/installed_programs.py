"""Runs the programs of this environment, as a user would type them."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

from qkms_dev.cluster.waits import patient

BIN = Path(sys.executable).parent
ENV = shutil.which("env")
_commands = BIN


def find_command(name: str) -> Path:
    """Returns a program for a command that needs no terminal and gets no signal. In CI, it may be forked."""
    return _commands / name if (_commands / name).exists() else BIN / name


def run(*command: str, profile: Path | None = None) -> subprocess.CompletedProcess[str]:
    environment = os.environ | ({"QKMS_PROFILE": str(profile)} if profile else {})
    return subprocess.run(
        [find_command(command[0]), *command[1:]],
        capture_output=True,
        text=True,
        timeout=patient(60),
        env=environment,
    )
