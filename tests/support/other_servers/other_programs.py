"""Others' programs that tests run: Vault, cosign, sops, rclone, MongoDB, and Kubernetes' API server with etcd.

`make test-tools` installs them where it can. Where it cannot, their tests are skipped, also in CI.
"""

import shutil
from pathlib import Path

import pytest

from qkms_chaos.bench.api.vault import OFFLINE

FOLDER = Path(__file__).resolve().parents[3] / ".tools" / "others" / "bin"
OPTIONAL = "this optional program is not installed: "
QUIET = OFFLINE | {"CHECKPOINT_DISABLE": "1"}
"""Environment variables that switch off Vault's telemetry and its look-ups of cloud metadata."""


def program(name: str) -> str:
    """The path of a program; skips the test if there is none."""
    found = shutil.which(name) or shutil.which(name, path=str(FOLDER))
    if found is None:
        pytest.skip(OPTIONAL + name)
    return found


def modern_openssl() -> str:
    """The path of an OpenSSL that has ML-DSA, which the system's may lack; skips the test if there is none."""
    return program(str(FOLDER / "openssl"))
