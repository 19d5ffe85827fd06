"""The distribution installs with pip, uv and pipx, from a checkout and from a wheel, and names missing extras."""

import os
import re
import shutil
import subprocess
import sys
import venv
from pathlib import Path

import pytest

from deployments.installed_wheel import ROOT, UNCOMPILED, UV, build_release, install_release, uv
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


def require_files(qkms, prefix):
    installer = subprocess.check_output(
        [qkms, "docs", "--path", "examples/systemd/install-node"], text=True
    ).strip()
    assert Path(installer).is_relative_to(prefix)
    assert os.access(installer, os.X_OK)


def follow_advice(message):
    """Types the command at the end of a message, outside the checkout and the environment."""
    variables = os.environ | UNCOMPILED | {"PATH": f"{Path(UV).parent}:{os.defpath}"}
    subprocess.run(["sh", "-c", message.split(" with: ")[1]], cwd="/", env=variables, check=True)


@pytest.mark.parametrize("keeps_wheel", [True, False])
def test_the_advice_for_an_extra_works_without_pip(tmp_path, keeps_wheel):
    (tmp_path / "my downloads").mkdir()
    wheel = shutil.copy(*build_release().glob("qkms-*.whl"), tmp_path / "my downloads")
    uv("tool", "install", "--python", sys.executable, wheel, folder=tmp_path)
    if not keeps_wheel:
        Path(wheel).unlink()
    command = [tmp_path / "bin/qkms-node", "--version"]
    message = subprocess.run(command, capture_output=True, text=True).stderr
    assert (wheel in message) == keeps_wheel
    follow_advice(message)
    subprocess.run(command, check=True)


def test_the_package_has_the_manual_and_every_example_that_needs_no_checkout():
    tracked = subprocess.check_output(["git", "ls-files", "docs", "examples", ":(glob)*.md"], cwd=ROOT, text=True)
    names = [name for name in tracked.split() if not re.match("examples/(container|go|node)/", name)]

    def describe(folder):
        return {name: ((folder / name).read_bytes(), os.access(folder / name, os.X_OK)) for name in names}

    assert "SECURITY.md" in names
    assert describe(install_release() / "share/qkms") == describe(ROOT)


@pytest.mark.parametrize("options", ["--kubernetes", "--node=node-1=10.0.0.1 --metrics"])
def test_the_files_that_init_names_are_installed(tmp_path, options):
    prefix = install_release()
    command = [prefix / "bin/qkms-node", "init", "--cluster=example", *options.split()]
    printed = subprocess.check_output(command, cwd=tmp_path, text=True).replace("/opt/qkms", str(prefix))
    paths = [Path(each) for each in re.findall(r"\S*examples/[\w/-]+", printed)]
    assert len(paths) >= 2
    assert [path for path in paths if not (path.is_relative_to(prefix) and path.exists())] == []


def test_the_base_installs_the_sdk_and_names_missing_extras(tmp_path: Path) -> None:
    environment = Environment(tmp_path)
    environment.install(SOURCE)
    require_files(tmp_path / "bin/qkms", tmp_path)
    assert environment.run("qkms", "--version").stdout.startswith("qkms, version ")
    assert environment.run("python", "-c", "from qkms_client import Client").returncode == 0
    for command, extra in (("qkms-node", "node"), ("qkms-kme", "kme"), ("qkms-chaos", "dev")):
        assert f"the extra `{extra}`" in environment.run(command, "--help").stderr
    assert "the extra `dev`" in environment.run("qkms", "dev").stderr
    assert "the extra `testing`" in environment.run("python", "-c", USE).stderr

    if sys.platform == "linux":
        require_node_without_what_only_simulations_need(environment)


def require_node_without_what_only_simulations_need(environment: Environment) -> None:
    follow_advice(environment.run("qkms-node").stderr)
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
        [wheel] = build_release().glob("qkms-*.whl")
        uv("tool", "run", "pipx", "install", "--python", sys.executable, f"{wheel}[dev]", folder=tmp_path)
    qkms = str(tmp_path / "bin" / "qkms")
    require_files(qkms, tmp_path / "tools")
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
