"""The distribution installs with pip, uv and pipx, from a checkout and from a wheel, and names missing extras."""

import os
import subprocess
import sys
import venv
from pathlib import Path

import pytest

from deployments.installed_wheel import ROOT, UNCOMPILED, uv
from qkms_dev.cluster.process import Process
from qkms_dev.cluster.waits import NotYet, patient

pytestmark = [pytest.mark.slow, pytest.mark.unforked]

SOURCE = f"git+file://{ROOT}" if (ROOT / ".git").exists() else ROOT.as_uri()
USE = """
from qkms_client.testing import MemoryServer
with MemoryServer() as server, server.client("payments") as kms:
    kms.create_key("payments")
    assert kms.decrypt("payments", kms.encrypt("payments", b"text")).plaintext == b"text"
"""


class Environment:
    """An empty Python environment, apart from the one that runs the tests."""

    def __init__(self, folder: Path) -> None:
        venv.create(folder, with_pip=True)
        self._bin = folder / "bin"
        self.run("python", "-m", "pip", "install", "--quiet", "--upgrade", "pip>=24.1")  # reads git+file:// names

    def run(self, program: str, *arguments: str) -> subprocess.CompletedProcess[str]:
        environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTHON")}
        return subprocess.run(
            [self._bin / program, *arguments],
            capture_output=True,
            text=True,
            timeout=patient(300),
            env=environment | UNCOMPILED,
        )

    def install(self, what: str) -> None:
        done = self.run("python", "-m", "pip", "install", "--quiet", what)
        assert done.returncode == 0, done.stderr


def test_the_base_installs_the_sdk_and_names_missing_extras(tmp_path: Path) -> None:
    environment = Environment(tmp_path)
    environment.install(SOURCE)
    assert environment.run("qkms", "--version").stdout.startswith("qkms, version ")
    assert environment.run("python", "-c", "from qkms_client import Client").returncode == 0
    for command, extra in (("qkms-node", "node"), ("qkms-kme", "kme"), ("qkms-chaos", "dev")):
        assert f"pip install '.[{extra}]'" in environment.run(command, "--help").stderr
    assert "pip install '.[dev]'" in environment.run("qkms", "dev").stderr
    assert "pip install '.[testing]'" in environment.run("python", "-c", USE).stderr

    if sys.platform == "linux":
        require_node_without_what_only_simulations_need(environment)


def require_node_without_what_only_simulations_need(environment: Environment) -> None:
    environment.install(f"qkms[node] @ {SOURCE}")
    assert environment.run("qkms-node", "--version").stdout.startswith("qkms-node ")
    done = environment.run("python", "-c", USE)
    assert done.returncode == 0, done.stderr
    packages = environment.run("python", "-m", "pip", "list").stdout.split()
    assert not {"numpy", "networkx", "matplotlib", "rich"} & set(packages)


@pytest.mark.cluster
@pytest.mark.parametrize("tool", ["uv", "pipx"])
def test_a_tool_installs_a_whole_cluster(tool: str, tmp_path: Path) -> None:
    """uv from the checkout, pipx from a wheel. `qkms dev` and `qkms status` then work as shown in the docs."""
    if tool == "uv":
        uv("tool", "install", "--python", sys.executable, ".[dev]", folder=tmp_path)
    else:
        uv("build", "--wheel", "--out-dir", str(tmp_path), folder=tmp_path)
        [wheel] = tmp_path.glob("*.whl")
        uv("tool", "run", "pipx", "install", "--python", sys.executable, f"{wheel}[dev]", folder=tmp_path)
    qkms = str(tmp_path / "bin" / "qkms")
    cluster = tmp_path / "cluster"
    dev = Process("qkms dev", [qkms, "dev", "--nodes", "1", "--dir", str(cluster)], tmp_path / "dev.log")

    def probe() -> None:
        command = [qkms, "--profile", str(cluster / "profile.toml"), "status"]
        done = subprocess.run(command, capture_output=True, text=True, timeout=patient(60))
        # Before it shows the state, a signal interrupts what it does, and could get lost in a library.
        if "leader" not in done.stdout or "leader in term" not in dev.tail():
            raise NotYet(done.stdout + done.stderr)

    dev.start()
    try:
        dev.wait_ready(probe, timeout_s=60)
    finally:
        assert dev.terminate(timeout_s=30) == 0
