"""Runs the programs of this environment, as a user would type them."""

import os
import subprocess
import sys
from pathlib import Path

from qkms_dev.cluster.waits import patient

BIN = Path(sys.executable).parent


def run(*command: str, profile: Path | None = None) -> subprocess.CompletedProcess[str]:
    environment = os.environ | ({"QKMS_PROFILE": str(profile)} if profile else {})
    return subprocess.run(
        [BIN / command[0], *command[1:]], capture_output=True, text=True, timeout=patient(60), env=environment
    )
