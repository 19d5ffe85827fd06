"""Two in-memory clusters, the command line and `age` with the plugin, for tests of sealed files."""

import os
import subprocess
import sys

import pytest
from click.testing import CliRunner

from basics.unique_keys import create_key
from qkms_client.cli.main import main
from qkms_client.testing import MemoryServer
from qkms_dev.cluster.waits import patient
from qkms_node.config.sections import Rule
from sdk_rigs.profile_files import write_profile

RULES = (
    Rule(principals=("*",), actions=("*",), keys=("*",)),
    Rule(principals=("*",), actions=("crypto.decrypt",), keys=("denied-*",), effect="deny"),
    Rule(principals=("*",), actions=("keys.get",), keys=("unread-*",), effect="deny"),
)


@pytest.fixture(scope="module")
def server():
    with MemoryServer(RULES, timeout_s=patient(15)) as server:
        yield server


@pytest.fixture(scope="module")
def kms(server):
    with server.client("backups") as client:
        client.create_key("backups")
        yield client


@pytest.fixture(scope="module")
def abroad(server):
    """A client of another cluster."""
    with MemoryServer(timeout_s=patient(15)) as other, other.client("backups") as client:
        yield client


@pytest.fixture
def key(kms):
    return create_key(kms)


@pytest.fixture
def profile(server, tmp_path_factory):
    return write_profile(server.profile("backups"), tmp_path_factory.mktemp("profile") / "profile.toml")


@pytest.fixture
def qkms(profile, tmp_path, monkeypatch):
    """Runs a command in the test's folder, and checks its exit code."""
    monkeypatch.chdir(tmp_path)

    def run(line, data=b"", code=0):
        result = CliRunner().invoke(main, line.split(), input=data, env={"QKMS_PROFILE": str(profile)})
        assert result.exit_code == code, result.output
        return result

    return run


@pytest.fixture
def age(profile, tmp_path_factory):
    """Runs `age`, which finds the plugin; `variables` go into its environment."""
    plugin = tmp_path_factory.mktemp("bin") / "age-plugin-qkms"
    plugin.write_text(
        f"#!{sys.executable}\nimport sys\nfrom qkms_client.cli.age_plugin import main\nsys.exit(main())\n"
    )
    plugin.chmod(0o755)
    environment = os.environ | {"PATH": f"{plugin.parent}:{os.environ['PATH']}", "QKMS_PROFILE": str(profile)}

    def run(*arguments, data=b"", **variables):
        command = ["age", *map(str, arguments)]
        return subprocess.run(command, input=data, capture_output=True, env=environment | variables, check=False)

    return run


@pytest.fixture
def identity(tmp_path_factory):
    """The file and the recipient of an X25519 identity."""
    path = tmp_path_factory.mktemp("identity") / "key.txt"
    subprocess.run(["age-keygen", "-o", path], capture_output=True, check=True)
    return path, subprocess.run(["age-keygen", "-y", path], capture_output=True, text=True).stdout.strip()
